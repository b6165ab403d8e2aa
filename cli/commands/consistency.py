"""`svcmesh consistency`: shows how an agent's catalog replica differs from those of its peers."""

from typing import Final

from svcmesh.lib.phrases import format_count, join_truncated

from ..client import CLIENT, Client, Json, failing
from ..flags import command
from ..output import echo, echo_lines
from ..tables import FORMAT, print_table, show
from ..times import age, age_s, since

NAMES_SHOWN: Final = 10
DISAGREES_STATUS: Final = 2
PROPAGATION_S: Final = 10.0
"""A difference younger than this counts as a write that is still propagating."""

_ANSWERS: Final = {True: "yes", False: "no", None: "-"}
_HEADER: Final = ("Peer", "Agrees", "For", "Compared", "Differs in")


@command()
def consistency(client: Client = CLIENT, as_json: bool = FORMAT) -> int:
    """Show whether the agent's catalog matches the catalogs of its peers.

    Each agent compares its catalog with one peer about once a second, or every three seconds while
    nothing changes. The exit code is 2 if a difference is older than ten seconds, or if the
    result is unknown, because the agent is cut off or has made no comparison yet.
    """
    with failing("Error retrieving catalog consistency"):
        found: dict[str, Json] = client.get("/v1/agent/consistency")
    show(found, _print, as_json=as_json)
    return 0 if found["Agrees"] or _is_propagating(found) else DISAGREES_STATUS


def _is_propagating(found: dict[str, Json]) -> bool:
    """Return whether there are differences and all are younger than `PROPAGATION_S`."""
    differing = [peer for peer in found["Peers"] if peer["Agrees"] is False]
    began = [
        difference["Since"] for peer in differing for difference in peer["Differences"] or [peer]
    ]
    return bool(began) and all(age_s(text) < PROPAGATION_S for text in began)


def _print(found: dict[str, Json]) -> None:
    echo_lines(_summary(found))
    if names := found.get("Unreachable"):
        echo_lines(f"Not compared, because unreachable: {join_truncated(names, NAMES_SHOWN)}")
    if found["Peers"]:
        echo()
        print_table(_HEADER, [_row(peer) for peer in found["Peers"]])


def _summary(found: dict[str, Json]) -> str:
    node, peers = found["Node"], found["Peers"]
    compared = [peer for peer in peers if peer["Agrees"] is not None]
    if found["Agrees"] is None and (compared or not peers):
        return f"{node} cannot tell whether its catalog is complete: run `svcmesh doctor`"
    if not peers:
        return f"{node} has no peers to compare with"
    if not compared:
        return (
            f"{node} has not been compared with any of its {format_count(len(peers), 'peer')} yet"
        )
    others = format_count(len(compared), "peer")
    waiting = f", {len(peers) - len(compared)} not compared yet" if compared != peers else ""
    if found["Agrees"]:
        return (
            f"{node} agrees with {others}{waiting}, {since(found['Since'])} "
            f"(fingerprint {found['Fingerprint']})"
        )
    differing = sum(not peer["Agrees"] for peer in compared)
    lag_s = found["LagSeconds"]
    lag = f"it has been missing changes for {lag_s:g} s" if lag_s else "it is not missing changes"
    recently = " only in recent writes" if _is_propagating(found) else ""
    return f"{node} differs from {differing} of {others}{recently}{waiting}; {lag}"


def _row(peer: dict[str, Json]) -> tuple[str, ...]:
    if peer["Agrees"] is None:
        return peer["Node"], _ANSWERS[None], "-", "never", "-"
    differences = [_difference(peer["Node"], difference) for difference in peer["Differences"]]
    if not differences and not peer["Agrees"]:
        differences = [f"{peer['DifferingBuckets']} of 128 buckets"]
    return (
        peer["Node"],
        _ANSWERS[peer["Agrees"]],
        age(peer["Since"]),
        f"{age(peer['Compared'])} ago",
        "; ".join(differences) or "-",
    )


def _difference(peer: str, difference: dict[str, Json]) -> str:
    local, remote = difference["Ours"], difference["Theirs"]
    records = (
        f"external records by {difference['Node']}"
        if difference["External"]
        else f"records of {difference['Node']}"
    )
    if local == remote:
        return f"{records}: different content"
    lagging = "this agent is missing" if difference["WeLack"] else f"{peer} is missing"
    if local["Epoch"] == remote["Epoch"]:
        count = abs(local["Sequence"] - remote["Sequence"])
        return f"{records}: {lagging} {format_count(count, 'change')}, {since(difference['Since'])}"
    return f"{records}: {lagging} the latest epoch, {since(difference['Since'])}"
