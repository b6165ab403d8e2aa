"""Detects agents that cannot reach any server.

Such agents advertise the reason in a gossip tag (`store/server_connectivity.py`).
"""

from collections.abc import Iterator, Mapping
from typing import Final

from svcmesh.acl.agent_tokens import REPAIR_WITHOUT_SERVERS
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_nodes
from svcmesh.net.rpc.cluster_check import UNRELATED_CLUSTER
from svcmesh.net.rpc.security import LIMIT_SETTING, NOT_ISSUED, UNKNOWN_TOKEN
from svcmesh.store.server_connectivity import CLOSED, SILENT

_INVALID_SERVER_CERTIFICATE: Final = "the servers' certificates fail verification"
_REASON_TEXT: Final = {
    "unknown-authority": "its certificate and the servers' are from different CAs",
    "refused-by-peer": "the servers reject its certificate, or require one",
    "hung-up": "the servers close the connection: its certificate may be rejected or missing",
    "connection-limit": "the servers have reached a connection limit",
    "not-tls": "the servers do not speak TLS, or have reached a connection limit",
    "own-expired": "its certificate has expired",
    "no-certificate": "the servers have no certificate, but it requires TLS",
    "expired": "by its clock, the servers' certificates have expired",
    "not-yet-valid": "by its clock, the servers' certificates are not valid yet",
    **dict.fromkeys(
        ("wrong-purpose", "wrong-name", "bad-certificate"), _INVALID_SERVER_CERTIFICATE
    ),
    UNKNOWN_TOKEN: "its agent token does not exist, so it gets no certificate",
    NOT_ISSUED: "the servers do not issue it a certificate (auto_encrypt)",
    UNRELATED_CLUSTER: "the servers that it reaches belong to an unrelated cluster",
    CLOSED: "nothing listens on the servers' RPC port",
    SILENT: "connections to the servers' RPC port time out",
}
"""Text for each reason code. Agents of other versions may advertise codes that are missing here."""
_TLS: Final = (
    "Compare its ca_file, cert_file and key_file with the servers', then run `svcmesh reload` "
    "on its host. With auto_encrypt, its log says why it has no valid certificate."
)
_ADVICE: Final = {
    **dict.fromkeys((CLOSED, SILENT), "Allow it to reach the servers' port 8300 (ports.server)."),
    UNKNOWN_TOKEN: f"{REPAIR_WITHOUT_SERVERS}.",
    NOT_ISSUED: "Run `svcmesh doctor` on its host, or see its log, for the servers' reason.",
    UNRELATED_CLUSTER: "Run `svcmesh doctor` on each server, to find those that lost their data.",
    "connection-limit": f"See the servers' logs. If agents share an IP, raise {LIMIT_SETTING}.",
    "not-tls": f"The servers' logs say whether to set their cert_file or raise {LIMIT_SETTING}.",
    "expired": "Correct its clock, or renew the servers' certificates.",
    "not-yet-valid": "Check its clock, and synchronize it with a time service such as chrony.",
}
_IMPACT: Final = (
    "Until then it cannot use the KV store or locks, or verify ACL tokens that are new to it. It "
    "still publishes its services to the agents that it reaches, and allows or denies calls by "
    "the intentions that it last received."
)
_IMPACT_BEFORE_CUTOVER: Final = "It will need the servers after the store cutover from Consul."


def contact_problems(
    cut_off: Mapping[str, str],
    result_filter: ResultFilter,
    *,
    is_store_authoritative: bool = True,
    is_alone: bool = False,
) -> Iterator[Problem]:
    """Yield one problem per distinct reason in `cut_off`, which maps node names to reason codes.

    `is_store_authoritative` is False while Consul's servers still hold the KV store. `is_alone`
    says that this agent reaches no other agent, which already explains a closed or silent RPC port.
    """
    by_reason: dict[str, list[str]] = {}
    for name, reason in cut_off.items():
        if not (is_alone and reason in (CLOSED, SILENT)):
            by_reason.setdefault(reason, []).append(name)
    for reason, names in by_reason.items():
        is_one = len(names) == 1
        detail = _REASON_TEXT.get(reason, "its TLS settings do not match the servers'")
        causes = () if is_one else (Cause(detail), Cause(redact_nodes(names, result_filter)))
        yield ProblemSource(Subject.AGENT, names[0] if is_one else "").degraded(
            f"is cut off from the servers: {detail}"
            if is_one
            else f"{len(names)} agents are cut off from the servers",
            f"{_ADVICE.get(reason, _TLS)} "
            f"{_IMPACT if is_store_authoritative else _IMPACT_BEFORE_CUTOVER}",
            causes=causes,
            is_predicate=is_one,
        )
