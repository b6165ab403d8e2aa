"""Checks that all running agents have the same, correct records.

For a running node, the expected records are those that its agent wrote and has not deleted. For an
external node, all agents must agree. For a failed node, only the agents that know it must agree,
because an agent that joins after the failure never learns of it.
"""

from collections.abc import Sequence

from svcmesh.catalog.records import Body
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster
from tests.svcmesh.catalog.replica.rows import RowId


def disagreements(cluster: Cluster, among: Sequence[Agent] | None = None) -> list[str]:
    """Return a message for each wrong or inconsistent view among the running agents."""
    viewers = list(cluster.running if among is None else among)
    found: list[str] = []
    first: dict[str, tuple[Agent, dict[RowId, Body]]] = {}
    views = [_rows_by_node(viewer) for viewer in viewers]
    externals = {node for view in views for node in view if node.startswith("external:")}
    for viewer, view in zip(viewers, views, strict=True):
        known = {member.serial for member in viewer.table.values()}
        found += [f"{viewer.name} lacks {v.name}" for v in viewers if v.serial not in known]
        for member in viewer.table.values():
            if not member.is_running or member not in viewers:
                continue
            shown = view.get(member.name, {})
            if shown != member.own:
                lacking = sorted(set(member.own) - set(shown))[:3]
                extra = sorted(set(shown) - set(member.own))[:3]
                found.append(f"{viewer.name} of {member.name}: lacks {lacking}, extra {extra}")
            is_alive = member.name not in viewer.failed
            if viewer.shown.alive.get(member.node_id) is not is_alive:
                found.append(f"{viewer.name} of {member.name}: not shown as alive={is_alive}")
        for node in externals | set(viewer.shown.names.values()):
            node_rows = view.get(node, {})
            other, reference = first.setdefault(node, (viewer, node_rows))
            if node_rows != reference:
                odd = sorted(_differing_keys(node_rows, reference))
                found.append(f"{viewer.name} against {other.name} on {node}: {odd[:3]}")
    return found


def _rows_by_node(viewer: Agent) -> dict[str, dict[RowId, Body]]:
    nodes: dict[str, dict[RowId, Body]] = {}
    for (node, kind, id), body in viewer.shown.rows().items():
        nodes.setdefault(node, {})[kind, id] = body
    return nodes


def _differing_keys(first: dict[RowId, Body], second: dict[RowId, Body]) -> set[RowId]:
    return {row for row in {*first, *second} if first.get(row) != second.get(row)}


def has_converged(cluster: Cluster, among: Sequence[Agent] | None = None) -> bool:
    return not disagreements(cluster, among)


def assert_converged(cluster: Cluster, among: Sequence[Agent] | None = None) -> None:
    found = disagreements(cluster, among)
    assert not found, f"at {cluster.clock.now:.2f} s: {found[:6]}"


def converge(cluster: Cluster, *, limit_s: float, among: Sequence[Agent] | None = None) -> float:
    """Run until all agents agree, checking every 0.1 s, and return the time taken."""
    start = cluster.clock.now
    while not has_converged(cluster, among):
        if cluster.clock.now - start >= limit_s:
            assert_converged(cluster, among)
        cluster.run(0.1)
    return cluster.clock.now - start
