"""A throwaway agent for the tests of applications. `fixtures.py` has the pytest fixture."""

from svcmesh.testing.agent import AgentStartError, DevAgent, dev_agent

__all__ = ["AgentStartError", "DevAgent", "dev_agent"]
