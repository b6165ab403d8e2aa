"""The journal of a simulated agent's external records."""

from svcmesh.catalog.replica.config import ReplicaConfig
from tests.svcmesh.catalog.replica.replicas import Agent

EXTERNAL = "external:db"
FORGETFUL = ReplicaConfig(tombstone_s=20.0)


class Disk:
    """The ordered journal writes of one agent."""

    def __init__(self) -> None:
        self.writes: list[tuple[str, bytes]] = []

    def pull(self, agent: Agent) -> None:
        """Write all of the agent's unsaved changes."""
        self.writes += agent.replica.external.take_unsaved().pack(after=len(self.writes)).items()
        assert not agent.replica.external.has_unsaved

    def content(self, count: int | None = None) -> dict[str, bytes]:
        """Return the disk's content after the first `count` writes."""
        return dict(self.writes[:count])


def externals(agent: Agent) -> dict[str, int]:
    return agent.shown.services(EXTERNAL)
