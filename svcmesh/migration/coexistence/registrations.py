"""What an agent has to write into Consul's catalog, so that it says there what it says here.

As Consul's own agents do it: on the node that Consul's leader has made of the gossip member, with
the token that each service and check was registered with, and without what nobody registered. The
check `serfHealth` is the leader's. No I/O.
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
"""What is compared, and what stands for null in each."""

Key = tuple[str, str]
"""A field of a registration that names something, and the id: `("ServiceID", "web-1")`."""
NODE: Final[Key] = ("Node", "")


class Entry(Struct, frozen=True):
    """A service or a check as this agent has it."""

    value: Json
    """As the API has it."""
    token: str
    is_known: bool = True
    """False: a check that has not run since the agent started. What the catalog says still holds,
    or a new agent would take well services out of it."""


class Own(Struct, frozen=True):
    """All that this agent has to say."""

    node: Json
    """As in `/v1/catalog/node/:name`."""
    services: Mapping[str, Entry]
    checks: Mapping[str, Entry]


class Write(Struct, frozen=True):
    """A request that has to be made."""

    path: str
    body: Json
    token: str
    """Empty: the agent's own."""
    says: Mapping[Key, Json | None]
    """What the catalog has afterwards; None: nothing."""


class Registrations:
    """Knows what is in Consul's catalog about one node."""

    def __init__(self, node_name: str, datacenter: str) -> None:
        self._name, self._datacenter = node_name, datacenter
        self._there: dict[Key, Json] = {}

    def take(self, node: Json | None, checks: list[Json]) -> None:
        """Take what the catalog has: answers of `/v1/catalog/node/` and `/v1/health/node/`.

        Raises:
            AttributeError, LookupError, TypeError: They have another shape.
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
        """It was done."""
        for key, value in write.says.items():
            if value is None:
                self._there.pop(key, None)
                for other, there in [*self._there.items()]:
                    if key[0] == "ServiceID" and there.get("ServiceID") == key[1]:
                        del self._there[other]
            else:
                self._there[key] = value

    def writes(self, own: Own) -> Iterator[Write]:
        """What is to be done, in this order; the node is there before the others."""
        node = _picked(own.node, _NODE)
        base: Json = {"Datacenter": self._datacenter, "Node": self._name, **node}
        base["NodeMeta"] = base.pop("Meta")
        if self._there.get(NODE) != node:
            yield Write(REGISTER, base, "", {NODE: node})
        # As Consul's agents: a service needs no right to change the node.
        base = {**base, "SkipNodeUpdate": True}
        checks: dict[tuple[str, str], list[Entry]] = {}
        for check_id, check in own.checks.items():
            if self._differs("CheckID", check_id, check):
                of_service = check.value["ServiceID"]
                checks.setdefault((of_service, check.token), []).append(check)
        for service_id, service in own.services.items():
            if self._differs("ServiceID", service_id, service):
                # With its checks, or it would be passing until they are there.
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
        """What the catalog is to have; tags are its own where they may be overridden there."""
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
    """The fields that are compared. What is null says the same as what is empty."""
    found = {name: value.get(name) or absent for name, absent in fields.items()}
    if not all(isinstance(found[name], str) for name, absent in fields.items() if absent == ""):
        raise TypeError("a text is of another type")
    if "Proxy" in found:
        found["Proxy"] = _said(found["Proxy"])
    return found


def _said(value: Any) -> Any:  # noqa: ANN401 -- JSON
    """Without fields that say nothing: Consul shows them, or not."""
    if isinstance(value, list):
        return [_said(one) for one in value]
    if not isinstance(value, dict):
        return value
    # Settings are whatever their proxy understands.
    said = {name: one if name == "Config" else _said(one) for name, one in value.items()}
    return {name: one for name, one in said.items() if one not in (None, "", False, {}, [])}
