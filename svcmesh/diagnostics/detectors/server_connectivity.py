"""Agents that no server answers, as they tell the others by gossip (`store/server_connectivity.py`)."""

from collections.abc import Iterator, Mapping
from typing import Final

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import nodes_called
from svcmesh.store.server_connectivity import CLOSED, SILENT

_THEIRS: Final = "the certificates that the servers show it are not good"
_WHY: Final = {
    "unknown-authority": "its certificate is of another authority than the servers'",
    "refused-by-peer": "the servers do not accept its certificate, or want one",
    "hung-up": "the servers hang up: they may not accept its certificate, or want one",
    "own-expired": "its certificate has expired",
    "no-certificate": "the servers have no certificate, and it wants one",
    "expired": "by its clock, the servers' certificates have expired",
    "not-yet-valid": "by its clock, the servers' certificates are not valid yet",
    **dict.fromkeys(("wrong-purpose", "wrong-name", "bad-certificate"), _THEIRS),
    CLOSED: "nothing listens on the servers' port for calls",
    SILENT: "the servers' port for calls does not answer it",
}
"""By the word that an agent says, which may be of another release."""
_TLS: Final = (
    "Compare ca_file, cert_file and key_file there with those of the servers, and run "
    "`svcmesh reload` there."
)
_HOW: Final = {
    **dict.fromkeys((CLOSED, SILENT), "Open port 8300 (ports.server) of the servers to it."),
    "expired": "Set its clock, if that is wrong, or renew the certificates of the servers.",
    "not-yet-valid": "Set its clock, if that is wrong: a time service such as chrony does.",
}
_MEANWHILE: Final = (
    "Until then it uses neither keys nor locks, and with access control it registers nothing."
)
_BEFORE: Final = "It needs them as soon as the store has moved from Consul's."


def contact_problems(
    cut_off: Mapping[str, str], sight: ResultFilter, *, store_counts: bool = True
) -> Iterator[Problem]:
    """One for each reason, whoever has it. `store_counts`: keys are not with Consul's servers."""
    by_reason: dict[str, list[str]] = {}
    for name, reason in cut_off.items():
        by_reason.setdefault(reason, []).append(name)
    for reason, names in by_reason.items():
        is_one = len(names) == 1
        why = _WHY.get(reason, "it and the servers do not agree on TLS")
        causes = () if is_one else (Cause(why), Cause(nodes_called(names, sight)))
        yield ProblemSource(Subject.AGENT, names[0] if is_one else "").degraded(
            f"is cut off from the servers: {why}"
            if is_one
            else f"{len(names)} agents are cut off from the servers",
            f"{_HOW.get(reason, _TLS)} {_MEANWHILE if store_counts else _BEFORE}",
            causes=causes,
        )
