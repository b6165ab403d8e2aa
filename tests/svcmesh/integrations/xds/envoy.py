"""A stand-in for Envoy."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import Mock

from svcmesh.integrations.xds.messages import CLUSTER, Request, read_request_untrusted
from svcmesh.integrations.xds.proxies import TYPES, Proxies
from svcmesh.integrations.xds.tls import SECRET
from svcmesh.lib.golang.protobuf import nested_fields_untrusted, text, text_untrusted
from svcmesh.mesh.certificates import with_root
from svcmesh.services.definitions.services import parse_service_definition
from tests.support.builders import new_instances
from tests.svcmesh.api.fakes import FakeAgent

UPSTREAM = {"DestinationName": "db", "LocalBindPort": 9000}
Change = Callable[[FakeAgent], Awaitable[Any]]


class Envoy:
    """A fake Envoy that stores the resources it receives."""

    is_room, token, client = True, "of-web", "127.0.0.1"
    reserve = Mock()

    def __init__(self) -> None:
        self.has: dict[str, dict[str, bytes]] = {}
        self.ended = self.digest = ""

    def send(self, answer: bytes) -> None:
        if text_untrusted(answer, 4) == SECRET:
            self.digest = read_request_untrusted(text(1, text_untrusted(answer, 1))).digest
        self.has[text_untrusted(answer, 4)] = {
            text_untrusted(one, 2, 1): one for one in nested_fields_untrusted(answer, 2)
        }

    def end(self, _: int, reason: str) -> None:
        self.ended = reason


async def register(agent: FakeAgent, *upstreams: object, **more: str) -> None:
    proxy = {"DestinationServiceName": "web", "Upstreams": [*upstreams]}
    body = {"Name": "web-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": proxy, **more}
    await agent.local.register_service(parse_service_definition(body, where="", strict=True))


@contextmanager
def connected(agent: FakeAgent, before: Envoy | None = None) -> Iterator[Envoy]:
    """Connect a fake Envoy as the sidecar of `web`, or reconnect the one in `before`."""
    instances = new_instances(
        agent.config, agent.view, agent.acl_resolver, agent.readiness, agent.queries
    )
    proxies = Proxies(
        agent.local.running, agent.view, agent.mesh, agent.acl_resolver, instances, node_name="n1"
    )
    envoy = Envoy()
    first = Request(CLUSTER, frozenset(), "", "web-proxy", has_resources=before is not None)
    stream = proxies.open(envoy, first, lambda _: None, lambda: None)
    assert stream is not None
    for type_url in TYPES:
        stream.subscribe(type_url, frozenset(), before.digest if before else "")
    yield envoy
    stream.close()


def write(*records: Any) -> Change:
    async def change(agent: FakeAgent) -> None:
        assert agent.mesh.store is not None
        await agent.mesh.store.change(records)

    return change


async def another_root(agent: FakeAgent) -> None:
    authority = agent.mesh.known.table.authority
    assert authority is not None
    await write(
        with_root(authority, "", "", leaf_life_s=3600.0, now_utc=authority.roots[0].begins_s_utc)
    )(agent)
