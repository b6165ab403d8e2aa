"""Computes the writes that bring the Consul catalog in line with this agent's local state.

Like a Consul agent, it registers on the node that the Consul leader created for the gossip member,
uses the token that each service and check was registered with, and removes entries that do not
exist locally. The `serfHealth` check belongs to the leader and is left alone. No I/O.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

Json = dict[str, Any]

REGISTER: Final = "/v1/catalog/register"
DEREGISTER: Final = "/v1/catalog/deregister"
SERF_HEALTH: Final = "serfHealth"

_SERVICE: Final[Json] = {
    "Service": "",
    "Tags": [],
    "Address": "",
    "TaggedAddresses": {},
    "Meta": {},
    "Port": 0,
    "Weights": {"Passing": 1, "Warning": 1},
    "EnableTagOverride": False,
    "Kind": "",
    "Proxy": {},
    "Connect": {},
}
_CHECK: Final[Json] = {"Name": "", "Status": "", "Notes": "", "Output": "", "ServiceID": ""}
_NODE: Final[Json] = {"ID": "", "Address": "", "TaggedAddresses": {}, "Meta": {}}
"""The fields that are compared, each with the value that replaces null."""
_ONLY_IF_SET: Final = ("Ports", "SocketPath", "Locality")
"""Fields that are compared and sent only if set, because older Consul versions reject them."""
_RESERVED_PREFIX: Final = "consul-"
"""Marks what Consul servers add, such as the tagged address `consul-virtual` of a proxy."""

Key = tuple[str, str]
"""Identifies a catalog entry by ID field and value, such as `("ServiceID", "web-1")`."""
NODE: Final[Key] = ("Node", "")


class Entry(Struct, frozen=True):
    """A local service or check, with the token to register it with."""

    value: Json
    """The service or check in Consul API format."""
    token: str
    is_known: bool = True
    """False for a check that has not run since the agent started.

    Its status in the catalog is then left unchanged, so that a restart does not mark healthy
    services as critical.
    """


class LocalState(Struct, frozen=True):
    """The local node, services and checks that the Consul catalog should contain."""

    node: Json
    """The node in the format of `/v1/catalog/node/:name`."""
    services: Mapping[str, Entry]
    checks: Mapping[str, Entry]


class Write(Struct, frozen=True):
    """A register or deregister request for the Consul catalog."""

    path: str
    body: Json
    token: str
    """The ACL token to use. Empty means the agent token."""
    effects: Mapping[Key, Json | None]
    """The catalog entries after the write. None means that the entry is deleted."""


class Registrations:
    """Tracks one node's entries in the Consul catalog and computes the writes to update them."""

    def __init__(self, node_name: str, datacenter: str) -> None:
        self._name, self._datacenter = node_name, datacenter
        self._remote: dict[Key, Json] = {}

    def load(self, node: Json | None, checks: list[Json]) -> None:
        """Replace the tracked entries with `/v1/catalog/node/` and `/v1/health/node/` responses.

        Raises:
            AttributeError, LookupError, TypeError: A response has an unexpected structure.
        """
        self._remote = {}
        if node is None:
            return
        self._remote[NODE] = _comparable(node["Node"], _NODE)
        for service_id, service in (node["Services"] or {}).items():
            self._remote["ServiceID", service_id] = _comparable(service, _SERVICE)
        for check in checks:
            if check["CheckID"] != SERF_HEALTH:
                self._remote["CheckID", check["CheckID"]] = _comparable(check, _CHECK)

    def record(self, write: Write) -> None:
        """Update the tracked entries as if `write` had been applied."""
        for key, value in write.effects.items():
            if value is None:
                self._remote.pop(key, None)
                for other, remote in [*self._remote.items()]:
                    if key[0] == "ServiceID" and remote.get("ServiceID") == key[1]:
                        del self._remote[other]
            else:
                self._remote[key] = value

    def writes(self, local: LocalState) -> Iterator[Write]:
        """Yield the writes that make the catalog match `local`, in order, with the node first."""
        node = _comparable(local.node, _NODE)
        base: Json = {"Datacenter": self._datacenter, "Node": self._name, **node}
        base["NodeMeta"] = base.pop("Meta")
        if NODE not in self._remote or not _is_same(self._remote[NODE], node):
            yield Write(REGISTER, base, "", {NODE: node})
        # As in Consul agents, so that a service's token does not need node write permission.
        base = {**base, "SkipNodeUpdate": True}
        checks: dict[tuple[str, str], list[Entry]] = {}
        for check_id, check in local.checks.items():
            if self._differs("CheckID", check_id, check):
                of_service = check.value["ServiceID"]
                checks.setdefault((of_service, check.token), []).append(check)
        for service_id, service in local.services.items():
            if self._differs("ServiceID", service_id, service):
                # Include the checks, or the service would appear healthy until they arrive.
                service_checks = checks.pop((service_id, service.token), [])
                yield self._register(base, service, service_id, service_checks)
        for (_, token), group in checks.items():
            yield self._register(base, None, "", group, token=token)
        yield from self._removals(local)

    def _removals(self, local: LocalState) -> Iterator[Write]:
        wanted = {"ServiceID": local.services, "CheckID": local.checks}
        obsolete = dict.fromkeys(
            key for key in self._remote if key != NODE and key[1] not in wanted[key[0]]
        )
        for key in obsolete:
            if ("ServiceID", self._remote[key].get("ServiceID")) not in obsolete:
                yield Write(DEREGISTER, {"Node": self._name, key[0]: key[1]}, "", {key: None})

    def _differs(self, kind: str, entry_id: str, entry: Entry) -> bool:
        remote = self._remote.get((kind, entry_id))
        if remote is None:
            return True
        if kind == "CheckID":
            return entry.is_known and remote != _comparable(entry.value, _CHECK)
        return not _is_same(remote, self._service(entry_id, entry))

    def _service(self, service_id: str, entry: Entry) -> Json:
        """Return the desired service entry, keeping the catalog's tags if `EnableTagOverride`."""
        wanted, remote = (
            _comparable(entry.value, _SERVICE),
            self._remote.get(("ServiceID", service_id)),
        )
        if remote is not None and wanted["EnableTagOverride"]:
            wanted["Tags"] = remote["Tags"]
        return wanted

    def _register(
        self,
        base: Json,
        service: Entry | None,
        service_id: str,
        checks: list[Entry],
        *,
        token: str = "",
    ) -> Write:
        effects: dict[Key, Json | None] = {}
        body = dict(base)
        if service is not None:
            token, wanted = service.token, self._service(service_id, service)
            effects["ServiceID", service_id] = wanted
            body["Service"] = {"ID": service_id, **wanted}
        if checks:
            body["Checks"] = [{"Node": self._name, **check.value} for check in checks]
            effects |= {
                ("CheckID", check.value["CheckID"]): _comparable(check.value, _CHECK)
                for check in checks
            }
        return Write(REGISTER, body, token, effects)


def _is_same(remote: Json, local: Json) -> bool:
    """Compare a node or service with its catalog entry, ignoring what the servers have added."""
    registered = {
        field: {
            name: value
            for name, value in remote[field].items()
            if name in local[field] or not name.startswith(_RESERVED_PREFIX)
        }
        for field in ("TaggedAddresses", "Meta")
    }
    return remote | registered == local


def _comparable(value: Json, fields: Json) -> Json:
    """Return the `fields` of a catalog entry, normalized for comparison and registration.

    Null or empty values get the defaults in `fields`. The fields in `_ONLY_IF_SET` are added if
    they are set.
    """
    found = {name: value.get(name) or absent for name, absent in fields.items()}
    if not all(isinstance(found[name], str) for name, absent in fields.items() if absent == ""):
        raise TypeError("expected a string field in the catalog entry")
    if not all(isinstance(found[name], dict) for name, absent in fields.items() if absent == {}):
        raise TypeError("expected an object field in the catalog entry")
    found |= {name: _without_empty(value[name]) for name in _ONLY_IF_SET if value.get(name)}
    if "Ports" in found:
        # Consul rejects a registration that has both, and derives `Port` itself.
        found["Port"] = 0
    if "Proxy" in found:
        found["Proxy"] = _without_empty(found["Proxy"])
    return found


def _without_empty(value: Any) -> Any:  # noqa: ANN401 -- JSON
    """Remove empty fields recursively, because Consul includes them only sometimes."""
    if isinstance(value, list):
        return [_without_empty(item) for item in value]
    if not isinstance(value, dict):
        return value
    # `Config` is opaque proxy configuration, so its contents are left as they are.
    cleaned = {
        name: item if name == "Config" else _without_empty(item) for name, item in value.items()
    }
    return {name: item for name, item in cleaned.items() if item not in (None, "", False, {}, [])}
