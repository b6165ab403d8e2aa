import pytest

from svcmesh.api.common import external
from svcmesh.catalog.records import Kind, NodeRecord
from svcmesh.errors import SvcmeshError

MOVED = NodeRecord("db", "10.0.0.2", "dc1")


@pytest.mark.parametrize(
    ("write", "argument"),
    [(external.publish, [MOVED]), (external.amend, MOVED), (external.withdraw, [(Kind.NODE, "")])],
)
def test_agent_with_a_name_conflict_writes_no_external_record(agent, write, argument):
    agent.catalog.put_external("db", NodeRecord("db", "10.0.0.1", "dc1"))
    index, agent.failure = agent.view.index, SvcmeshError("name conflict")
    with pytest.raises(SvcmeshError, match="name conflict"):
        write(agent.catalog, "db", argument)
    assert agent.view.index == index
    agent.failure = None
    write(agent.catalog, "db", argument)
    assert agent.view.index > index
