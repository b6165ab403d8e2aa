"""Derives service registrations from a container, by Registrator's conventions. No I/O.

| `SERVICE_KEY`, `SERVICE_PORT_KEY` | meaning |
| --- | --- |
| `NAME`, `ID`, `TAGS` | the service's fields; the name defaults to the image name |
| `IGNORE` | do not register the service |
| `CHECK_...` | the health check (`_probe`, `_OF_CHECK`) |
| any other | service metadata |

Labels override environment variables, and port-specific keys override both. The result is a
registration body for Consul's API, which is validated and authorized like any other.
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
"""The service metadata key that holds the container's short ID."""
STATE_HOLDS_S: Final = 365 * 86400.0
"""The TTL of the container state check. Docker's status is valid until it reports a new one."""

PREFIX: Final = "SERVICE_"
"""The prefix of the labels and environment variables that configure registration."""
_SECRET: Final = re.compile("pass|secret|token|key|credential|private")
"""Matches the application's own secrets that share the prefix, such as `SERVICE_PASSWORD`."""
_URL_WITH_PASSWORD: Final = re.compile("://[^/]*:[^/]*@")
_TAG_END: Final = re.compile(r"(?<!\\),")


class Binding(Struct):
    """A host address and port that is published for a container port."""

    host: str = field(name="HostIp", default="")
    port: str = field(name="HostPort", default="")


class Health(Struct, rename="pascal"):
    status: str = ""


class State(Struct, rename="pascal"):
    running: bool = False
    restarting: bool = False
    """The container exited and is waiting to restart. Docker also reports it as running."""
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
    """The fields of Docker's container inspection that registration uses."""

    id: str
    name: str
    state: State
    config: Config
    host_config: HostConfig
    network_settings: NetworkSettings

    @property
    def short_id(self) -> str:
        """The ID prefix that `docker ps` shows."""
        return self.id[:SHORT_ID_CHARS]

    @property
    def condition(self) -> str:
        """Docker's health status, "paused" if paused, or else empty if there is no health check."""
        if self.state.paused:
            return "paused"
        status = "" if self.state.health is None else self.state.health.status
        return "" if status == "none" else status

    @property
    def health(self) -> HealthStatus | None:
        """`condition` as a check status, or None if it is empty."""
        if not self.condition:
            return None
        return HealthStatus.PASSING if self.condition == "healthy" else HealthStatus.CRITICAL


class Placement(Struct, frozen=True):
    """Host settings that determine containers' service IDs and addresses."""

    host: str
    """The host name, used in service IDs."""
    address: str
    """The address to register for ports published on all interfaces."""
    uses_internal: bool = False
    """Whether to register containers' own addresses and all their exposed ports."""
    is_explicit: bool = False
    """Whether to register only containers that specify a service name."""


class _Port(Struct, frozen=True):
    exposed: str
    is_udp: bool
    address: str
    number: int


def registrations(container: Container, place: Placement) -> Iterator[dict[str, Any]]:
    """Yield a container's services as bodies for `/v1/agent/service/register`."""
    ports = [*_ports(container, place)]
    for port in ports:
        settings, of_port = _metadata(container.config, port.exposed)
        name = settings.pop("name", "")
        if settings.pop("ignore", "") or (place.is_explicit and not name):
            continue
        name = name or container.config.image.rpartition("/")[2].partition("@")[0].partition(":")[0]
        if len(ports) > 1 and "name" not in of_port:
            name += f"-{port.exposed}"
        service_id = f"{place.host}:{container.name.lstrip('/')}:{port.exposed}"
        tags = [tag.replace("\\,", ",") for tag in _TAG_END.split(settings.pop("tags", "")) if tag]
        if port.is_udp:
            service_id += ":udp"
            tags.append("udp")
        service_id = settings.pop("id", "") or service_id
        yield {
            "ID": service_id,
            "Name": name,
            "Tags": tags,
            "Address": port.address,
            "Port": port.number,
            "Checks": [*_checks(settings, container, port, service_id)],
            "Meta": {**_service_metadata(settings), OF_CONTAINER: container.short_id},
        }


def state_check_id(service_id: str) -> str:
    """Return the ID of the check that mirrors Docker's health status for a service."""
    return f"container:{service_id}"


def _ports(container: Container, place: Placement) -> Iterator[_Port]:
    """Yield the container's ports that can be registered as services."""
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
                # Do not advertise loopback-only ports to other hosts.
                if not ip_address(address).is_loopback or ip_address(place.address).is_loopback:
                    yield _Port(number, is_udp, address, int(binding.port or 0))
                    break


def _metadata(config: Config, port: str) -> tuple[dict[str, str], set[str]]:
    """Read the `SERVICE_*` labels and environment variables that apply to one container port.

    Return their values by lowercase key without the prefix, and the set of keys that were given
    specifically for this port.
    """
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


def _service_metadata(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings to publish as metadata, without checks, secrets and invalid pairs."""
    return {
        key: value
        for key, value in settings.items()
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
    settings: Mapping[str, str], container: Container, port: _Port, service_id: str
) -> Iterator[dict[str, Any]]:
    """Yield the configured health check, if any, and a check that mirrors Docker's health status.

    The second is omitted unless the container is paused or has a Docker health check.
    """
    if probe := _probe(settings, container, port):
        options = {name: settings[key] for key, name in _OF_CHECK.items() if key in settings}
        yield {"Interval": "10s"} | options | probe
    elif ttl := settings.get("check_ttl"):
        yield {"TTL": ttl}
    if container.health is not None:
        yield {
            "CheckID": state_check_id(service_id),
            "Name": "Container",
            "TTL": duration_string(STATE_HOLDS_S),
        }


def _probe(settings: Mapping[str, str], container: Container, port: _Port) -> dict[str, Any] | None:
    """Return the fields of the first configured check type, or None."""
    at = join_host_port(port.address, port.number)
    match settings:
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
