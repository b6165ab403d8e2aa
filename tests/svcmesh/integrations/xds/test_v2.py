"""xDS v2, with the messages that Consul 1.8.7 exchanges with its Envoys."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from dnsserver.names import QueryName
from svcmesh.integrations.xds import messages
from svcmesh.integrations.xds.calls import PERMISSION_DENIED, CallError
from svcmesh.integrations.xds.endpoints import Subscription
from svcmesh.integrations.xds.messages import endpoint, locality, response
from svcmesh.integrations.xds.stream import NAMES_MAX
from svcmesh.integrations.xds.v2 import CHECK, ENDPOINTS, STREAM, methods
from svcmesh.lib.golang.protobuf import fields_untrusted, message, text, text_untrusted
from svcmesh.mesh.records import SETTINGS, CertificateAuthority, Intention
from svcmesh.mesh.table import MeshTable
from tests.svcmesh.integrations.xds.assignments import assignment

DOMAIN = "112f6461-c226-203e-3375-45349fbdf652.consul"
CLUSTER = f"db31938f~db.default.dc1.internal.{DOMAIN}"
AUTHORITY = CertificateAuthority(DOMAIN.removesuffix(".consul"), (), settings=dict(SETTINGS))
PROXY = "web-sidecar-proxy"


class Client:
    """An Envoy's side of a call."""

    is_room, token, client, answers_later = True, "of-web", "127.0.0.1", False
    reserve = Mock()

    def __init__(self) -> None:
        self.told: list[bytes] = []
        self.ended: asyncio.Future[tuple[int, str]] = asyncio.get_running_loop().create_future()

    def send(self, data: bytes) -> None:
        self.told.append(data)

    def end(self, status: int, reason: str) -> None:
        self.ended.set_result((status, reason))


class Endpoints:
    """Fake endpoints of `db`, which `change` updates."""

    def __init__(self) -> None:
        self.followed: Any = None

    def follow(self, name: str, tell: Any, token: str, client: str) -> Any:
        assert (name, token) == ("db.connect.dc1", "of-web")
        self.tell = tell
        self.followed = Subscription(name, QueryName("", None), token)
        return self.followed

    def change(self, port: int) -> None:
        found = [endpoint("10.0.0.2", port, 1)]
        packed = assignment("db.connect.dc1", locality("dc1"), found)
        self.followed.packed = packed
        self.followed.response = response(messages.ENDPOINTS, (packed,), version=1)
        self.tell(self.followed)

    def unsubscribe(self, followed: Any, _: Any) -> None:
        assert followed is self.followed
        self.followed = None


class Proxies:
    """The sidecars of a host with `web`."""

    def __init__(self, *intentions: Intention) -> None:
        table = MeshTable((1, 1), [AUTHORITY, *intentions])

        async def use(service: str, token: str) -> MeshTable:
            assert (service, token) == ("web", "of-web")
            return table

        known = SimpleNamespace(use=use, age_s=0.0)
        self.mesh = SimpleNamespace(known=known, allows_by_default=False)

    def find(self, proxy: str) -> object:
        return proxy if proxy == PROXY else None

    async def check(self, service: str, _: str) -> None:
        if service != "web":
            raise CallError(PERMISSION_DENIED, "Permission denied")


def uri(service: str, domain: str = DOMAIN) -> str:
    return f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}"


async def test_v2_envoy_gets_endpoints_by_consul_names_and_is_reported_while_connected() -> None:
    client, endpoints, failures = Client(), Endpoints(), dict[str, str]()
    found: Any = methods(endpoints, Proxies(), failures)
    stream = found[STREAM](client)
    request = message(2, text(1, PROXY)) + text(3, CLUSTER) + text(3, "local_app")
    stream.receive(request + text(4, ENDPOINTS))
    stream.receive(request + text(4, ENDPOINTS))  # An ACK.
    assert "svcmesh connect envoy" in failures[f"sidecar {PROXY}"]
    endpoints.change(21001)
    (told,) = client.told
    assert text_untrusted(told, 4) == ENDPOINTS
    assert text_untrusted(told, 2, 1) == ENDPOINTS
    assert text_untrusted(told, 2, 2, 1) == CLUSTER
    assert text_untrusted(told, 2, 2, 2, 2, 1, 1, 1, 2) == "10.0.0.2"
    # An upstream with different settings has the same instances.
    other = CLUSTER.replace("db31938f", "0c5a")
    stream.receive(text(3, CLUSTER) + text(3, other) + text(4, ENDPOINTS))
    assert [text_untrusted(one, 2, 2, 1) for one in client.told[1:]] == [other, CLUSTER]
    stream.close()
    assert (endpoints.followed, failures) == (None, {})


async def test_v2_responses_respect_backpressure() -> None:
    client, endpoints = Client(), Endpoints()
    found: Any = methods(endpoints, Proxies(), {})
    stream = found[STREAM](client)
    clusters = [CLUSTER.replace("db31938f", f"{number:x}") for number in range(3)]
    stream.receive(b"".join(text(3, one) for one in clusters) + text(4, ENDPOINTS))
    take = client.send

    def send(data: bytes) -> None:
        take(data)
        client.is_room = False

    client.send = send
    endpoints.change(21001)
    for count in (1, 2, 3, 3):
        assert [text_untrusted(one, 2, 2, 1) for one in client.told] == clusters[:count]
        client.is_room = True
        stream.resume()


async def test_v2_request_is_subject_to_the_name_limit() -> None:
    endpoints = Endpoints()
    found: Any = methods(endpoints, Proxies(), {})
    # All have the same instances.
    clusters = (CLUSTER.replace("db31938f", f"{number:x}") for number in range(NAMES_MAX + 1))
    with pytest.raises(CallError, match="at most 1024 names"):
        found[STREAM](Client()).receive(
            b"".join(text(3, one) for one in clusters) + text(4, ENDPOINTS)
        )
    assert endpoints.followed is None


@pytest.mark.parametrize(
    ("caller", "target", "status", "said"),
    [
        (uri("api"), uri("web"), 0, "ALLOW default/api => default/web"),
        (uri("db"), uri("web"), 0, "deny"),
        (uri("api", "other.consul"), uri("web"), 0, "different trust domain"),
        (uri("api"), uri("db"), PERMISSION_DENIED, "Permission denied"),
        ("", uri("web"), 3, "not a valid Service identifier"),
    ],
)
async def test_authorization_check_applies_intentions(
    caller: str, target: str, status: int, said: str
) -> None:
    client = Client()
    proxies = Proxies(Intention("a", "api", "web", "allow"))
    found: Any = methods(None, proxies, {})
    peers = message(1, text(4, caller)), message(2, text(4, target))
    found[CHECK](client).receive(message(1, *peers))
    ended, reason = await client.ended
    assert ended == status
    if status:
        assert said in reason
        return
    (told,) = client.told
    assert said in text_untrusted(told, 1, 2)
    (verdict,) = (value for field, value in fields_untrusted(told) if field == 1)
    assert isinstance(verdict, bytes)
    codes = [value for field, value in fields_untrusted(verdict) if field == 1]
    assert codes == ([] if "ALLOW" in said else [PERMISSION_DENIED])
