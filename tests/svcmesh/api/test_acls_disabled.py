"""An agent without ACLs never forwards a client's request as its own."""

from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.permissions import OPEN
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.certificates import make_key
from svcmesh.mesh.signing import OwnServers
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog


@pytest.mark.parametrize(
    ("origin", "before", "expected"),
    [
        (None, None, ANONYMOUS),
        (None, "of an earlier request", ANONYMOUS),
        ("node in dc2", None, ANONYMOUS),
        ("node in dc2", "forwarded", "forwarded"),
    ],
)
async def test_handler_always_runs_with_a_token(
    origin: str | None, before: str | None, expected: str
) -> None:
    unused: Any = None
    endpoints = Endpoints(unused, None)
    endpoints.add("GET", "/a", lambda _: TOKEN.get(), OPEN, DcForwarding.ANY)
    route, _ = endpoints.router.resolve("GET", "/a")
    TOKEN.set(before)
    assert route.plain_handler(SimpleNamespace(origin=origin)) == expected


async def test_certificate_is_requested_anonymously_without_a_token() -> None:
    async def call(*_: object, timeout_s: float) -> None:
        raise SvcmeshError(f"sent as {TOKEN.get()}")

    servers: Any = SimpleNamespace(
        alive=lambda: [("s1", 1)],
        rng=Random(1),
        calls=SimpleNamespace(call=call, watchdog=IdleWatchdog()),
    )
    with pytest.raises(SvcmeshError, match=f"sent as {ANONYMOUS}"):
        await OwnServers(None, servers).sign("web", make_key(), "", is_for_root=False)
