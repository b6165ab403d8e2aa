"""The query log: one line for each DNS query, at the debug level."""

import logging
import re
from functools import partial
from typing import Final

from dnsserver.errors import QueryRejectedError
from dnsserver.wire import records
from dnsserver.wire.labels import split_labels
from dnsserver.wire.query import decode_query_untrusted

logger = logging.getLogger("dns")

is_enabled: Final = partial(logger.isEnabledFor, logging.DEBUG)
"""Returns whether queries are logged. Call it once for a batch of queries."""

_TYPE_NAMES: Final = {
    getattr(records, name): name
    for name in ("A", "NS", "CNAME", "SOA", "PTR", "TXT", "AAAA", "SRV", "IXFR", "AXFR", "ANY")
} | {15: "MX", 64: "SVCB", 65: "HTTPS"}
_QUERY_ID: Final = re.compile(r"(?<=[0-9a-f]{8})-[0-9a-f-]{27}(?=\.(_\w+\.)?query\.)", re.I)
"""The ID of a prepared query permits its use, so only its start is logged."""
_ESCAPED: Final = re.compile(rb"[^!-~]|[.\\]")
"""Includes the space, so that a name cannot imitate the other fields of a line."""


def log_query(packet: bytes, response: bytes | None, client: str, network: str) -> None:
    """Log a query and its response. `response` is None if the query was dropped."""
    try:
        query = decode_query_untrusted(packet)
    except QueryRejectedError as rejection:
        question = f"invalid={rejection.reason}"
    else:
        type_name = _TYPE_NAMES.get(query.type, f"TYPE{query.type}")
        question = f"name={_name_text(query.name)} type={type_name}"
    rcode, answers = "dropped", 0
    if response is not None:
        code, answers = response[3] & 0xF, int.from_bytes(response[6:8], "big")
        rcode = records.RCODE_NAMES.get(code, str(code))
    line = "query: %s client=%s network=%s rcode=%s answers=%d"
    logger.debug(line, question, client, network, rcode, answers)


def _name_text(name: bytes) -> str:
    """Format a name in wire format as in a zone file, with decimal escapes (RFC 1035, 5.1)."""
    labels = (_ESCAPED.sub(lambda at: b"\\%03d" % at[0][0], one) for one in split_labels(name))
    return _QUERY_ID.sub("-...", b".".join(labels).decode() + ".")
