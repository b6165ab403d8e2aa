"""From a container to its services, by Registrator's conventions. No I/O.

| `SERVICE_KEY`, `SERVICE_PORT_KEY` | |
| --- | --- |
| `NAME`, `ID`, `TAGS` | of the service; without a name that of the image |
| `IGNORE` | not registered |
| `CHECK_...` | how to check it (`_probe`, `_OF_CHECK`) |
| any other | its metadata |

Labels win over variables, and what is said for a port over both. What comes out is a registration
as Consul's API takes it, to be read and judged like one.
"""

import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import Any, Final

from msgspec import Struct, field

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.formats import duration_string, join_host_port
from svcmesh.services.definitions.services import check_metadata

SHORT_ID_CHARS: Final = 12
OF_CONTAINER: Final = "container"
"""Metadata that every service of a container has: the short id."""
STATE_HOLDS_S: Final = 365 * 86400.0
"""What Docker says of a container holds until it says something else."""

PREFIX: Final = "SERVICE_"
"""Of the labels and variables that are for us."""
_SECRET: Final = re.compile("pass|secret|token|key|credential|private")
"""Variables that begin like ours may be the program's own: `SERVICE_PASSWORD`."""
_URL_WITH_PASSWORD: Final = re.compile("://[^/]*:[^/]*@")
_TAG_END: Final = re.compile(r"(?<!\\),")


class Binding(Struct):
    """A port of the host that leads to one of a container."""

    host: str = field(name="HostIp", default="")
    port: str = field(name="HostPort", default="")


class Health(Struct, rename="pascal"):
    status: str = ""


class State(Struct, rename="pascal"):
    running: bool = False
    restarting: bool = False
    """It has crashed and waits for its next try; Docker says that it is running, too."""
    paused: bool = False
    health: Health | None = None


class Config(Struct, rename="pascal"):
    image: str = ""
    env: list[str] | None = None
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, object] | None = None


class HostConfig(Struct, rename="pascal"):
    network_mode: str = ""


class Network(Struct):
    address: str = field(name="IPAddress", default="")


class NetworkSettings(Struct, rename="pascal"):
    ports: dict[str, list[Binding] | None] | None = None
    networks: dict[str, Network | None] | None = None


class Container(Struct, rename="pascal"):
    """What Docker says of a container, as far as it matters here."""

    id: str
    name: str
    state: State
    config: Config
    host_config: HostConfig
    network_settings: NetworkSettings

    @property
    def short_id(self) -> str:
        """The beginning of the id, as `docker ps` shows it."""
        return self.id[:SHORT_ID_CHARS]

    @property
    def condition(self) -> str:
        """What Docker says of its health; empty: nothing, since it has no check of its own."""
        if self.state.paused:
            return "paused"
        status = "" if self.state.health is None else self.state.health.status
        return "" if status == "none" else status

    @property
    def health(self) -> HealthStatus | None:
        """The same as the status of a check."""
        if not self.condition:
            return None
        return HealthStatus.PASSING if self.condition == "healthy" else HealthStatus.CRITICAL


class Placement(Struct, frozen=True):
    """Where the containers of this host are reached."""

    host: str
    """The host's name, for ids."""
    address: str
    """For published ports that are open at all addresses of the host."""
    uses_internal: bool = False
    """Take the containers' own addresses, and all ports that they expose."""
    is_explicit: bool = False
    """Take only containers that name a service."""


class _Port(Struct, frozen=True):
    exposed: str
    is_udp: bool
    address: str
    number: int


def registrations(container: Container, place: Placement) -> Iterator[dict[str, Any]]:
    """Its services, as bodies for `/v1/agent/service/register`."""
    ports = [*_ports(container, place)]
    for port in ports:
        said, of_port = _metadata(container.config, port.exposed)
        name = said.pop("name", "")
        if said.pop("ignore", "") or (place.is_explicit and not name):
            continue
        name = name or container.config.image.rpartition("/")[2].partition("@")[0].partition(":")[0]
        if len(ports) > 1 and "name" not in of_port:
            name += f"-{port.exposed}"
        service_id = f"{place.host}:{container.name.lstrip('/')}:{port.exposed}"
        tags = [tag.replace("\\,", ",") for tag in _TAG_END.split(said.pop("tags", "")) if tag]
        if port.is_udp:
            service_id += ":udp"
            tags.append("udp")
        service_id = said.pop("id", "") or service_id
        yield {
            "ID": service_id,
            "Name": name,
            "Tags": tags,
            "Address": port.address,
            "Port": port.number,
            "Checks": [*_checks(said, container, port, service_id)],
            "Meta": {**_service_metadata(said), OF_CONTAINER: container.short_id},
        }


def state_check_id(service_id: str) -> str:
    """The check of a service that holds what Docker says of its container."""
    return f"container:{service_id}"


def _ports(container: Container, place: Placement) -> Iterator[_Port]:
    """The ports at which it is called, in order."""
    exposed = container.config.exposed_ports or {}
    bound = container.network_settings.ports or {}
    own = ""
    if container.host_config.network_mode == "host":
        own = place.address
    elif place.uses_internal:
        networks = container.network_settings.networks or {}
        own = next((one.address for one in networks.values() if one and one.address), "")
    for key in sorted({*exposed, *bound}, key=lambda key: (len(key), key)):
        number, _, protocol = key.partition("/")
        if not number.isdecimal():
            continue
        is_udp = protocol == "udp"
        if own:
            yield _Port(number, is_udp, own, int(number))
        elif not place.uses_internal:
            for binding in bound.get(key) or ():
                address = binding.host
                if not address or ip_address(address).is_unspecified:
                    address = place.address
                # Of what only this host reaches, others should not hear.
                if not ip_address(address).is_loopback or ip_address(place.address).is_loopback:
                    yield _Port(number, is_udp, address, int(binding.port or 0))
                    break


def _metadata(config: Config, port: str) -> tuple[dict[str, str], set[str]]:
    """What is said of the service at a port by keys in lower case; which of it for this port."""
    found: dict[str, str] = {}
    of_port: dict[str, str] = {}
    variables = dict(one.partition("=")[::2] for one in config.env or ())
    for name, value in (*variables.items(), *(config.labels or {}).items()):
        if not name.startswith(PREFIX) or not value:
            continue
        key = name.removeprefix(PREFIX).lower()
        number, _, rest = key.partition("_")
        if not (number.isdecimal() and rest):
            found[key] = value
        elif number == port:
            of_port[rest] = value
    return found | of_port, set(of_port)


def _service_metadata(said: Mapping[str, str]) -> dict[str, str]:
    """What is said and means nothing to us, as far as everybody in the cluster may see it."""
    return {
        key: value
        for key, value in said.items()
        if not key.startswith("check_")
        and not _SECRET.search(key)
        and not _URL_WITH_PASSWORD.search(value)
        and not check_metadata({key: value})
    }


_OF_CHECK: Final = {
    "check_interval": "Interval",
    "check_timeout": "Timeout",
    "check_http_method": "Method",
    "check_initial_status": "Status",
    "check_deregister_after": "DeregisterCriticalServiceAfter",
}


def _checks(
    said: Mapping[str, str], container: Container, port: _Port, service_id: str
) -> Iterator[dict[str, Any]]:
    """The check that is asked for, and what Docker itself says of the container."""
    if probe := _probe(said, container, port):
        asked = {name: said[key] for key, name in _OF_CHECK.items() if key in said}
        yield {"Interval": "10s"} | asked | probe
    elif ttl := said.get("check_ttl"):
        yield {"TTL": ttl}
    if container.health is not None:
        yield {
            "CheckID": state_check_id(service_id),
            "Name": "Container",
            "TTL": duration_string(STATE_HOLDS_S),
        }


def _probe(said: Mapping[str, str], container: Container, port: _Port) -> dict[str, Any] | None:
    """Of several that are asked for, the first."""
    at = join_host_port(port.address, port.number)
    match said:
        case {"check_http": path}:
            return {"HTTP": f"http://{at}{path}"}
        case {"check_https": path}:
            return {"HTTP": f"https://{at}{path}"}
        case {"check_cmd": command}:
            return {"DockerContainerID": container.id, "Args": ["/bin/sh", "-c", command]}
        case {"check_script": script}:
            script = script.replace("$SERVICE_IP:$SERVICE_PORT", at)
            script = script.replace("$SERVICE_IP", port.address)
            script = script.replace("$SERVICE_PORT", str(port.number))
            return {"Args": ["/bin/sh", "-c", script]}
        case {"check_tcp": _}:
            return {"TCP": at}
        case {"check_grpc": _}:
            return {"GRPC": at}
        case _:
            return None
