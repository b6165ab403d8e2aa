"""`docs/limits.md`: every bound of what comes from outside, from where the code has it.

`python -m svcmesh.agent.limits_reference` writes it, and a test compares the file with that.
"""

import sys
from typing import Final

from dnsserver.config import ServerLimits
from dnsserver.query import QUERY_BYTES_MAX
from gossip.config import SerfConfig
from svcmesh.api.sessions import TTL_S_MAX
from svcmesh.api.snapshot import FILE_BYTES_MAX
from svcmesh.api.txn import OPERATIONS_MAX
from svcmesh.catalog.records import RECORD_BYTES_MAX
from svcmesh.catalog.view.change_log import CHANGES_MAX, DETAILED
from svcmesh.diagnostics.history.log_file import FILE_BYTES_MAX as HISTORY_BYTES_MAX
from svcmesh.diagnostics.history.recorder import KEPT_S, WRITE_S
from svcmesh.dns.remote_codec import INSTANCES_MAX
from svcmesh.integrations.xds.calls import MESSAGE_BYTES_MAX, UNSENT_BYTES_MAX
from svcmesh.integrations.xds.endpoints import FOLLOWED_MAX
from svcmesh.integrations.xds.stream import NAMES_MAX
from svcmesh.lib import files
from svcmesh.lib.files import format_size
from svcmesh.lib.filters.compiler import REGEXES_MAX
from svcmesh.lib.filters.parser import DEPTH_MAX, EXPRESSION_CHARS_MAX
from svcmesh.net.http import limits as http
from svcmesh.net.http.routing import PARAMETERS_MAX
from svcmesh.net.rpc.server import CONNECTIONS_MAX as CALLERS_MAX
from svcmesh.services.definitions.check_parsing import CHECKS_MAX
from svcmesh.services.definitions.services import (
    META_KEY_BYTES_MAX,
    META_PAIRS_MAX,
    META_VALUE_BYTES_MAX,
)

FILES: Final = (
    ("configuration, services, config entries, ACL rules, `peers.json`", files.CONFIG_FILE),
    ("tokens, keys and certificates", files.CREDENTIAL_FILE),
    ("templates and the files rendered from them", files.TEMPLATE_FILE),
    ("simulator scenarios", files.SCENARIO_FILE),
    ("value for `kv put` (the agent's limit above also applies)", files.KV_VALUE),
    ("input of `kv import`", files.KV_EXPORT),
    ("system files, such as `/etc/hosts` and shell startup files", files.SYSTEM_FILE),
    ("files in the data directory of svcmesh or Consul, client cache files", files.STATE_FILE),
    ("Raft log", files.RAFT_LOG),
)
FILE_ROWS: Final = "\n".join(
    f"| {name} | {format_size(limit.bytes_max)} |" for name, limit in FILES
)
BODY: Final = format_size(http.BODY_BYTES_MAX)

PAGE: Final = f"""\
# Limits

<!-- Written by `make docs` from svcmesh/agent/limits_reference.py. -->

What an agent takes from outside, at most. An answer that refuses something says which limit it is
beyond. The metric `http.refused` counts refusals by the `reason` in the last column, unless that
names another metric.

| what | at most | beyond it | counted as |
| --- | --- | --- | --- |
| request line and header fields | {format_size(http.HEAD_BYTES_MAX)} | 431 | `head` |
| query parameters | {PARAMETERS_MAX} | 400 | `parameters` |
| body | {BODY}, or `limits.http_max_request_body_size` | 413 | `body` |
| a key's value | {BODY}, or `limits.kv_max_value_size` | 413 | `body` |
| body of a transaction | {BODY}, or `limits.txn_max_req_len` | 413 | `body` |
| HTTP connections | {http.CONNECTIONS_MAX:,}, or half of the file descriptors \
| 429 | `connections` |
| HTTP connections of one other host \
| {http.CONNECTIONS_PER_CLIENT_MAX}, or `limits.http_max_conns_per_client` | 429 | `connections` |
| requests sent ahead on one connection | {http.PIPELINED_MAX:,} | hung up | `pipelined` |
| time for the head of a request | {http.HEAD_S:.0f} s | hung up | `slow-head` |
| time without a byte sent or read | {http.STALL_S:.0f} s | hung up | `stalled` |
| `filter` | {EXPRESSION_CHARS_MAX:,} characters | 500 | `filter` |
| parentheses inside each other in it, or `not` before `not` | {DEPTH_MAX} | 500 | `filter` |
| regular expressions in it | {REGEXES_MAX} | 500 | `filter` |
| operations of a transaction | {OPERATIONS_MAX} | 413 | `operations` |
| a value in a transaction | `limits.kv_max_value_size` | 413 | `value` |
| calls of another agent than a server to the servers \
| no limit, or `limits.rpc_rate` | 429 | `rpc-rate` |
| session TTL | {TTL_S_MAX / 3600:.0f} h | 500 | `session-ttl` |
| snapshot to restore | {format_size(FILE_BYTES_MAX)} | 413 | `snapshot` |
| service or check, with all it says | {format_size(RECORD_BYTES_MAX)} | 400 | `record` |
| checks of a service | {CHECKS_MAX} | 400 | `checks` |
| `Meta` of a service \
| {META_PAIRS_MAX} pairs, {META_KEY_BYTES_MAX} and {META_VALUE_BYTES_MAX} bytes | 400 | `meta` |
| user event | {SerfConfig().event_bytes_max} bytes with its name | 500 | `event` |
| DNS query | {format_size(QUERY_BYTES_MAX)} | FORMERR | `dns.rejected` `oversized` |
| DNS answer by TCP | 64 KiB: 4,000 addresses | a random part | `dns.shortened` |
| DNS answer that BIND passes on \
| 100 records of one type, or [its `max-records-per-type`](dns.md) | SERVFAIL of BIND | |
| instances of a service in another data center, by DNS | {INSTANCES_MAX:,} | a random part | |
| DNS connections | {ServerLimits().tcp_connections_max} | the one idle longest ends \
| `dns.dropped` `tcp_limit` |
| request of a client of xDS | {format_size(MESSAGE_BYTES_MAX)} | RESOURCE_EXHAUSTED \
| `xds.refused` `message` |
| services that it follows | {NAMES_MAX:,} | RESOURCE_EXHAUSTED | `xds.refused` `names` |
| services that all of them follow | {FOLLOWED_MAX:,} | RESOURCE_EXHAUSTED \
| `xds.refused` `followed` |
| answers that it has not read when it asks again | {format_size(UNSENT_BYTES_MAX)} \
| RESOURCE_EXHAUSTED | `xds.refused` `unread` |
| connections of other agents to a server | {CALLERS_MAX:,} | refused \
| `rpc.refused` `connections` |

## Files and standard input

The agent and the CLI reject a larger file with an error that names the file and the limit.
The same limits apply to standard input. No more than {format_size(files.STREAM_BYTES_MAX)} \
is read from a pipe or device.
Snapshots are processed in chunks; their limit is listed above.

| File | Maximum size |
| --- | --- |
{FILE_ROWS}

## On disk

What has changed is kept for {KEPT_S / 86_400:.0f} days in the file `changes` of `data_dir`. It \
takes {format_size(2 * HISTORY_BYTES_MAX)} at most,
for the last {CHANGES_MAX:,} changes. Of a check, a node or an instance that changes all day \
there are
the last {DETAILED}, and one for each hour before them. Changes are written together, at most once \
in {WRITE_S:.0f} s:
so much a crash can cost.
"""


if __name__ == "__main__":
    sys.stdout.write(PAGE)
