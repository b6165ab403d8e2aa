import socket
from collections.abc import Collection
from pathlib import Path

import pytest

from svcmesh.agent.settings import local_settings
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.golang.json_fields import FieldError
from svcmesh.services.definitions.services import ServiceDefinition, parse_service_definition
from svcmesh.services.sidecars import Sidecars
from tests.support.kernel_features import needs_bind_conflicts
from tests.svcmesh.services.host import defined


def web(name: str = "web", **sidecar: object) -> ServiceDefinition:
    body = {"Name": name, "Port": 80, "Connect": {"SidecarService": sidecar}}
    return parse_service_definition(body, where="", strict=True)


def ports(sidecars: Sidecars, *services: ServiceDefinition) -> list[int]:
    return [service.record.port for service in sidecars.add_to(services) if service.is_sidecar]


def allocator(
    range_: range, disk: GroupCommitter | None = None, busy: Collection[int] = ()
) -> Sidecars:
    return Sidecars(range_, {}, disk or GroupCommitter(DataDir(None)), is_busy=busy.__contains__)


async def test_explicit_sidecar_port_works_when_the_range_is_exhausted() -> None:
    sidecars = allocator(range(7, 8))
    assert ports(sidecars, web("a"), web("b", Port=9)) == [7, 9]
    with pytest.raises(FieldError, match='service "b": all sidecar ports are in use, from 7'):
        sidecars.add_to([web("a"), web("b")])


async def test_sidecar_port_is_required_when_auto_assignment_is_disabled() -> None:
    off = "ports { sidecar_min_port = 0, sidecar_max_port = 0 }"
    settings = local_settings(load_config({"dev": True, "hcl": (off,)}, []))
    sidecars = allocator(settings.sidecar_ports)
    assert ports(sidecars, web(Port=9)) == [9]
    with pytest.raises(FieldError, match="auto-assignment disabled in config"):
        sidecars.add_to([web()])


async def test_sidecars_keep_their_ports_when_a_service_is_added_across_a_restart() -> None:
    disk = GroupCommitter(DataDir(None))
    assert ports(allocator(range(7, 12), disk), web("b"), web("c")) == [7, 8]
    await disk.commit({})
    restarted = allocator(range(7, 12), disk, busy={7})
    assert ports(restarted, web("a"), web("b"), web("c")) == [9, 7, 8]


async def test_port_of_a_removed_sidecar_is_reassigned_only_after_its_envoy_stops() -> None:
    busy = set[int]()
    sidecars = allocator(range(7, 12), busy=busy)
    assert ports(sidecars, web("a")) == [7]
    busy.add(7)
    assert ports(sidecars, web("b")) == [8]
    assert ports(sidecars, web("a")) == [7]
    busy.clear()
    assert ports(sidecars, web("c"), web("b")) == [7, 8]
    assert ports(sidecars, web("a"), web("b"), web("c")) == [9, 8, 7]


async def test_ports_that_other_definitions_specify_are_skipped() -> None:
    upstream = {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 8}]}
    assert ports(allocator(range(7, 12)), web("a"), web("b", Port=7, Proxy=upstream)) == [9, 7]


@needs_bind_conflicts
async def test_port_that_another_process_listens_on_is_skipped() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        sidecars = Sidecars(range(port, port + 1), {}, GroupCommitter(DataDir(None)))
        with pytest.raises(FieldError, match="all sidecar ports are in use"):
            sidecars.add_to([web()])


async def test_running_envoys_keep_their_ports_after_an_upgrade(tmp_path: Path) -> None:
    (tmp_path / "epoch").write_text("1")
    disk = GroupCommitter(DataDir(tmp_path))
    _, sidecar = allocator(range(7, 12), disk, busy={7}).restore([web()])
    await disk.commit({})
    disk.data_dir.close()
    assert sidecar.record.port == 7


@pytest.mark.parametrize(
    "fields",
    [
        {"Port": 7},
        {"Ports": [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 7}]},
        {
            "Kind": "connect-proxy",
            "Port": 80,
            "Proxy": {"DestinationServiceName": "db", "Expose": {"Paths": [{"ListenerPort": 7}]}},
        },
        {"Port": 7, "Connect": {"Native": True}},
    ],
)
async def test_former_port_is_not_reused_once_a_registered_service_has_it(fields):
    registered = {}
    disk = GroupCommitter(DataDir(None))
    sidecars = Sidecars(range(7, 9), registered, disk, is_busy=lambda _: False)
    assert ports(sidecars, web()) == [7]
    registered["other"] = defined("other", **fields)
    assert ports(sidecars, web()) == [8]


@pytest.mark.parametrize(("current", "assigned"), [(8, 8), (99, 7)])
async def test_running_sidecar_keeps_its_port_if_that_is_in_the_range(current, assigned):
    registered = {"web-sidecar-proxy": defined("web-sidecar-proxy", Port=current)}
    disk = GroupCommitter(DataDir(None))
    sidecars = Sidecars(range(7, 9), registered, disk, is_busy=lambda _: False)
    sidecars.promised.add(current)
    assert ports(sidecars, web()) == [assigned]


async def test_busy_ports_are_skipped_at_the_first_start_and_at_later_ones():
    disk = GroupCommitter(DataDir(None))
    for name, is_new in (("a", True), ("b", False)):
        disk.data_dir.is_new = is_new
        _, sidecar = allocator(range(7, 9), disk, busy={7}).restore([web(name)])
        await disk.commit({})
        assert sidecar.record.port == 8
