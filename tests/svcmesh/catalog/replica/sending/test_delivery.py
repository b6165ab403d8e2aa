"""The table of recipients in the docstring of `Delivery`, checked against a whole replica."""

import pytest
from msgspec.structs import replace

from gossip.swim.hubs.topology import Role
from svcmesh.catalog.replica.messages import Compare, Pages, Relay, Summaries, SyncPhase
from svcmesh.catalog.replica.sending.delivery import Delivery
from svcmesh.catalog.replica.sending.hub_relay import RECAP_DELAY_S
from tests.svcmesh.catalog.replica import local_states
from tests.svcmesh.catalog.replica.firewalled import CLIENTS, FirewalledAgent
from tests.svcmesh.catalog.replica.rows import service
from tests.svcmesh.catalog.replica.scripted import SLOW, broadcast, page

MESH = [*CLIENTS, "server"]


def table_cells():
    rows = [line.split("|")[1:-1] for line in Delivery.__doc__.splitlines() if "|" in line]
    assert rows[2:], "the docstring has no table"
    for row in rows[2:]:
        role, source, small, large = map(str.strip, row)
        yield role, source, "small", small
        yield role, source, "large", large


def messages_for(recipients, tree):
    """Return the type and the peer of each message that a cell of the table stands for."""
    groups = {
        "none": (Pages, []),
        "mesh": (Pages, MESH),
        "hubs": (Pages, ["server"]),
        "fan-out": (Pages, ["dmz", "server"]),
        "recap": (Summaries, CLIENTS),
        "tree": (Relay, [tree.parent("own")]),
        "children": (Relay, CLIENTS[-1:]),
    }
    chosen = (groups[group] for group in recipients.split(", "))
    return {(kind, peer) for kind, peers in chosen for peer in peers}


def add_record(agent, source):
    peer = "dmz" if source.endswith("dependent") else "a"
    new = page(peer, 1, service("web"))
    if source.endswith("newcomer"):
        agent.receive(Compare(0, phase=SyncPhase.STARTING), peer=peer)
    match source.split()[0]:
        case "written":
            agent.call("put_own", service("web"))
        case "direct":
            agent.receive(broadcast(new), peer=peer)
        case "tree":
            agent.receive(Relay(1, 0, 1, (new,)), peer=peer)
        case "fetched":
            agent.receive(Pages((new,), is_answer=True), peer=peer)


@pytest.mark.parametrize(("role", "source", "size", "recipients"), list(table_cells()))
def test_role_source_and_pool_size_determine_the_recipients(role, source, size, recipients):
    agent = FirewalledAgent(Role[role.upper()], is_large=size == "large")
    add_record(agent, source)
    agent.run(RECAP_DELAY_S)
    sent = {(kind, to) for kind in (Pages, Relay, Summaries) for to in agent.recipients(kind)}
    assert sent == messages_for(recipients, agent.tree)


@pytest.mark.parametrize("source", ["written", "direct", "tree", "fetched"])
def test_agent_passes_new_pages_to_the_dependents_that_it_watches(source):
    agent = FirewalledAgent(Role.ORDINARY, is_large=True)
    agent.topology.neighbors = [agent.topology.dependents["dmz"]]
    add_record(agent, source)
    agent.run(RECAP_DELAY_S)
    assert set(agent.recipients(Pages)) == {"dmz"}


@pytest.mark.parametrize(("size", "recipients"), [("small", "mesh, fan-out"), ("large", "hubs")])
def test_dependent_beyond_the_limit_also_writes_to_other_clients(monkeypatch, size, recipients):
    monkeypatch.setattr("gossip.swim.hubs.topology.DEPENDENTS_MAX", 1)
    agent = FirewalledAgent(Role.DEPENDENT, is_large=size == "large")
    add_record(agent, "written")
    agent.run(RECAP_DELAY_S)
    assert {(Pages, to) for to in agent.recipients(Pages)} == messages_for(recipients, agent.tree)
    assert bool(agent.recipients(Relay)) == (size == "large")


@pytest.mark.parametrize("case", ["its own", "duplicate", "large", "full transfer", "failed"])
def test_watched_dependent_is_sent_no_useless_or_oversized_page(case):
    agent = FirewalledAgent(Role.ORDINARY, is_large=True)
    new = local_states.page("a", 0, 200 if case == "large" else 1)
    message = Pages((replace(new, is_full=case == "full transfer"),), is_answer=True)
    if case == "duplicate":
        agent.receive(message)
    agent.topology.neighbors = [agent.topology.dependents["dmz"]]
    if case == "failed":
        agent.call("member_failed", "dmz")
    agent.receive(message, peer="dmz" if case == "its own" else "a")
    assert agent.recipients(Pages) == []


@pytest.mark.parametrize(
    ("role", "peer_role", "copies"),
    [
        (Role.HUB, Role.DEPENDENT, 1),
        (Role.HUB, Role.ORDINARY, 0),
        (Role.ORDINARY, Role.DEPENDENT, 0),
    ],
)
def test_only_a_hub_passes_on_a_new_peers_records_in_a_small_pool(role, peer_role, copies):
    agent = FirewalledAgent(role)
    agent.set_role("dmz", peer_role)
    agent.receive(Compare(0, phase=SyncPhase.STARTING), peer="dmz")
    add_record(agent, "fetched from dependent")
    assert agent.recipients(Pages).count("b") == copies


@pytest.mark.parametrize(
    ("role", "has_hub", "partners"),
    [
        (Role.ORDINARY, True, MESH),
        (Role.DEPENDENT, True, ["server"]),
        (Role.HUB, True, [*MESH, "dmz"]),
        (Role.ORDINARY, False, [*MESH, "dmz"]),
        (Role.DEPENDENT, False, [*MESH, "dmz"]),
    ],
)
def test_anti_entropy_avoids_firewalls_while_a_server_relays(role, has_hub, partners):
    agent = FirewalledAgent(role)
    if not has_hub:
        agent.set_role("server", Role.ORDINARY)
    agent.run(60 * SLOW["repair_interval_s"])
    assert set(agent.recipients(Compare)) == set(partners)
