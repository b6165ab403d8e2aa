"""Valid requests, and the ways to damage them."""

from hypothesis import strategies as st

from svcmesh.catalog.records import CheckRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, OwnNode
from svcmesh.config import AgentConfig
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent

REGISTRATION = {
    "ID": "40e4a748-2192-161a-0510-9bf59fe950b5",
    "Node": "fuzz",
    "Address": "10.0.0.1",
    "Datacenter": "dc1",
    "TaggedAddresses": {"lan": "10.0.0.1"},
    "NodeMeta": {"a": "b"},
    "SkipNodeUpdate": False,
    "Service": {
        "ID": "s", "Service": "web", "Tags": ["a"], "Port": 80, "Address": "10.0.0.2",
        "Meta": {"k": "v"}, "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": False,
        "TaggedAddresses": {"lan": {"Address": "10.0.0.3", "Port": 1}},
    },
    "Check": {
        "Node": "fuzz", "CheckID": "c", "Name": "c", "Status": "passing", "ServiceID": "s",
        "Definition": {"HTTP": "http://x", "Interval": "10s", "Header": {"a": ["b"]}, "TTL": 5},
    },
    "Checks": [{"CheckID": "d"}],
}  # fmt: skip
DEREGISTRATION = {"Node": "fuzz", "ServiceID": "s", "CheckID": "c", "Datacenter": "dc1"}
AGENT_SERVICE = {
    "ID": "s", "Name": "web", "Tags": ["a"], "Port": 80, "Address": "10.0.0.2", "Meta": {"k": "v"},
    "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": False,
    "TaggedAddresses": {"lan": {"Address": "10.0.0.3", "Port": 1}},
}  # fmt: skip
COORDINATE = {
    "Node": "fx", "Segment": "",
    "Coord": {"Vec": [0.0] * 8, "Error": 1.5, "Adjustment": 0.0, "Height": 0.1},
}  # fmt: skip
PARAMETERS = [
    "index", "wait", "filter", "near", "tag", "node-meta", "dc", "ns", "passing", "pretty", "stale",
    "consistent", "cached", "max_stale", "token", "wan", "segment", "format", "name", "hash",
    "exact",
]  # fmt: skip
ODD = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**70), 2**70),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(max_size=6),
    st.sampled_from(["", "0.0.0.0", "::", "dc2", "a" * 600, "\x00", "é\u2028", "-5s", "1h"]),
    st.just([]),
    st.just({}),
    st.just([None]),
    st.just({"": {"": None}}),
)


def change(draw: st.DrawFn, value: object) -> object:
    """Return `value` with random mutations at any depth."""
    if draw(st.integers(0, 9)) == 0:
        return draw(ODD)
    match value:
        case dict():
            changed = {key: change(draw, inner) for key, inner in value.items()}
            if changed and draw(st.integers(0, 9)) == 0:
                del changed[draw(st.sampled_from(sorted(changed)))]
            if draw(st.integers(0, 9)) == 0:
                changed[draw(st.text(max_size=4))] = draw(ODD)
            return changed
        case list():
            return [change(draw, inner) for inner in value]
        case _:
            return value


def filled(settings: AgentConfig | None = None) -> FakeAgent:
    agent = FakeAgent() if settings is None else FakeAgent(config=settings)
    agent.change(OwnNode(NodeId(NODE_ID)), ServiceRecord(id="web", name="web"))
    owner = ExternalNode("fx")
    agent.change(owner, NodeRecord(name="fx", address="10.0.0.9", datacenter="dc1"))
    agent.change(owner, ServiceRecord(id="w", name="web", tags=("t\udcff",)))
    agent.change(owner, CheckRecord(id="c", name="c", status="odd", service_id="w"))
    return agent
