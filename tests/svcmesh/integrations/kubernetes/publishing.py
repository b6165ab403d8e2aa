"""Services to publish, and the problems that the agent reports for them."""

from tests.svcmesh.integrations.kubernetes.objects import Json, endpoint_slice, pod, service
from tests.svcmesh.integrations.kubernetes.world import Agent

WEB = service(name="web"), endpoint_slice("web", pod("10.1.0.1"))


def pods(name: str, count: int, *, first: int = 1) -> Json:
    return endpoint_slice(name, *(pod(f"10.1.0.{n}") for n in range(first, first + count)))


def problem(agent: Agent, name: str = "web") -> str:
    return agent.sync.failures.get(f"Kubernetes Service shop/{name}", "")
