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


class Own(Struct, frozen=True):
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
    says: Mapping[Key, Json | None]
    """The catalog entries after the write. None means that the entry is deleted."""


class Registrations:
    """Tracks one node's entries in the Consul catalog and computes the writes to update them."""

    def __init__(self, node_name: str, datacenter: str) -> None:
        self._name, self._datacenter = node_name, datacenter
        self._there: dict[Key, Json] = {}

    def take(self, node: Json | None, checks: list[Json]) -> None:
        """Replace the tracked entries with `/v1/catalog/node/` and `/v1/health/node/` responses.

        Raises:
            AttributeError, LookupError, TypeError: A response has an unexpected structure.
        """
        self._there = {}
        if node is None:
            return
        self._there[NODE] = _picked(node["Node"], _NODE)
        for service_id, service in (node["Services"] or {}).items():
            self._there["ServiceID", service_id] = _picked(service, _SERVICE)
        for check in checks:
            if check["CheckID"] != SERF_HEALTH:
                self._there["CheckID", check["CheckID"]] = _picked(check, _CHECK)

    def note(self, write: Write) -> None:
        """Update the tracked entries as if `write` had been applied."""
        for key, value in write.says.items():
            if value is None:
                self._there.pop(key, None)
                for other, there in [*self._there.items()]:
                    if key[0] == "ServiceID" and there.get("ServiceID") == key[1]:
                        del self._there[other]
            else:
                self._there[key] = value

    def writes(self, own: Own) -> Iterator[Write]:
        """Yield the writes that make the catalog match `local`, in order, with the node first."""
        node = _picked(own.node, _NODE)
        base: Json = {"Datacenter": self._datacenter, "Node": self._name, **node}
        base["NodeMeta"] = base.pop("Meta")
        if self._there.get(NODE) != node:
            yield Write(REGISTER, base, "", {NODE: node})
        # As in Consul agents, so that a service's token does not need node write permission.
        base = {**base, "SkipNodeUpdate": True}
        checks: dict[tuple[str, str], list[Entry]] = {}
        for check_id, check in own.checks.items():
            if self._differs("CheckID", check_id, check):
                of_service = check.value["ServiceID"]
                checks.setdefault((of_service, check.token), []).append(check)
        for service_id, service in own.services.items():
            if self._differs("ServiceID", service_id, service):
                # Include the checks, or the service would appear healthy until they arrive.
                beside = checks.pop((service_id, service.token), [])
                yield self._register(base, service, service_id, beside)
        for (_, token), some in checks.items():
            yield self._register(base, None, "", some, token=token)
        yield from self._removals(own)

    def _removals(self, own: Own) -> Iterator[Write]:
        wanted = {"ServiceID": own.services, "CheckID": own.checks}
        gone = dict.fromkeys(
            key for key in self._there if key != NODE and key[1] not in wanted[key[0]]
        )
        for key in gone:
            if ("ServiceID", self._there[key].get("ServiceID")) not in gone:
                yield Write(DEREGISTER, {"Node": self._name, key[0]: key[1]}, "", {key: None})

    def _differs(self, kind: str, entry_id: str, entry: Entry) -> bool:
        there = self._there.get((kind, entry_id))
        if there is None:
            return True
        if kind == "CheckID":
            return entry.is_known and there != _picked(entry.value, _CHECK)
        return there != self._service(entry_id, entry)

    def _service(self, service_id: str, entry: Entry) -> Json:
        """Return the desired service entry, keeping the catalog's tags if `EnableTagOverride`."""
        wanted, there = _picked(entry.value, _SERVICE), self._there.get(("ServiceID", service_id))
        if there is not None and wanted["EnableTagOverride"]:
            wanted["Tags"] = there["Tags"]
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
        says: dict[Key, Json | None] = {}
        body = dict(base)
        if service is not None:
            token, wanted = service.token, self._service(service_id, service)
            says["ServiceID", service_id] = wanted
            body["Service"] = {"ID": service_id, **wanted}
        if checks:
            body["Checks"] = [{"Node": self._name, **one.value} for one in checks]
            says |= {
                ("CheckID", one.value["CheckID"]): _picked(one.value, _CHECK) for one in checks
            }
        return Write(REGISTER, body, token, says)


def _picked(value: Json, fields: Json) -> Json:
    """Return the given `fields` of `value`, with defaults in place of null or empty values."""
    found = {name: value.get(name) or absent for name, absent in fields.items()}
    if not all(isinstance(found[name], str) for name, absent in fields.items() if absent == ""):
        raise TypeError("expected a string field in the catalog entry")
    if "Proxy" in found:
        found["Proxy"] = _said(found["Proxy"])
    return found


def _said(value: Any) -> Any:  # noqa: ANN401 -- JSON
    """Remove empty fields recursively, because Consul includes them only sometimes."""
    if isinstance(value, list):
        return [_said(one) for one in value]
    if not isinstance(value, dict):
        return value
    # `Config` is opaque proxy configuration, so its contents are left as they are.
    said = {name: one if name == "Config" else _said(one) for name, one in value.items()}
    return {name: one for name, one in said.items() if one not in (None, "", False, {}, [])}
