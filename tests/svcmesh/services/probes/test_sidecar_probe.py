"""The default check of a sidecar, for addresses that are not this host's."""

from types import SimpleNamespace

import pytest

from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.tcp import SidecarProbe


def context_reaching(listening: str) -> SimpleNamespace:
    async def reach(address: str, **_: object) -> None:
        if address != listening:
            raise ProbeError("connection refused")

    return SimpleNamespace(dialer=SimpleNamespace(probe_tcp=reach))


@pytest.mark.parametrize("listening", ["127.0.0.1:21000", "203.0.113.7:21000"])
async def test_sidecar_behind_nat_or_in_a_container_passes(listening: str) -> None:
    result = await SidecarProbe("203.0.113.7:21000").probe(context_reaching(listening))
    assert result.output == f"TCP connect {listening}: Success"


async def test_loopback_listener_does_not_stand_in_for_a_local_address() -> None:
    with pytest.raises(ProbeError):
        await SidecarProbe("127.0.0.5:21000").probe(context_reaching("127.0.0.1:21000"))
