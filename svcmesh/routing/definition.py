"""Parsing, validation and JSON output of routing policies."""

from collections.abc import Collection
from typing import Final, get_args

from msgspec.structs import replace

from svcmesh.catalog.records import (
    DEFAULT_POLICY,
    ROUTING_LIST_MAX,
    ROUTING_MIN_HEALTHY_MAX,
    ROUTING_WEIGHT_MAX,
    Preference,
    RoutingRecord,
    WeightedTarget,
)
from svcmesh.catalog.view.routing import remote_targets
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.routing.names import is_valid_name, split_name

POLICIES_MAX: Final = 10_000
"""The maximum number of policies in a datacenter."""

UNCONFIRMED: Final = "X-Svcmesh-Unconfirmed"
"""The header of the response to a write or deletion that no server has confirmed."""

_READ_ONLY: Final = (
    "CreateIndex",
    "ModifyIndex",
    "Step",
    "Stages",
    "Warnings",
    "Withdrawn",
    "DNSTTL",
    "Inherited",
    "Move",
)
"""Fields of responses. They are skipped, so that a policy that was read can be written back."""


class PolicyError(SvcmeshError):
    """A routing policy is invalid. Nothing has changed."""

    http_status = 400

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"Invalid routing policy: {field}: {problem}")


def check_policy_name(name: str) -> None:
    """Raise `PolicyError` unless `name` has the form `[TAG.]SERVICE`, or is `*`."""
    if name != DEFAULT_POLICY and not is_valid_name(name):
        raise PolicyError("Name", f"expected [TAG.]SERVICE or *, got {name!r:.100}")
    if split_name(name).datacenter:
        problem = "expected [TAG.]SERVICE without a domain or datacenter"
        raise PolicyError("Name", f"{problem}, got {name!r:.100}")


def parse_policy(name: str, body: object) -> RoutingRecord:
    """Parse the JSON definition of the policy `name`.

    Raises:
        FieldError: A field is unknown or has the wrong type.
        PolicyError: A value is invalid.
    """
    check_policy_name(name)
    fields = JsonFields(body)
    given = fields.string("Name")
    if given and given.lower() != name.lower():
        raise PolicyError("Name", f"expected {name!r} as in the URL, got {given!r:.100}")
    record = RoutingRecord(
        id=name.lower(),
        service=name.rpartition(".")[2],
        targets=_targets(fields, name) or (WeightedTarget(name.lower(), 1),),
        failover=_failover(fields, name),
        nearest_n=_number(fields, "NearestN", "NearestN", 0, ROUTING_LIST_MAX, default=0),
        min_healthy=_number(
            fields, "MinHealthy", "MinHealthy", 1, ROUTING_MIN_HEALTHY_MAX, default=1
        ),
        prefer=_preference(fields.string("Prefer")),
        fails_open=fields.boolean("FailOpen"),
        is_weighted=fields.boolean("Weighted"),
    )
    fields.skip(*_READ_ONLY)
    fields.finish()
    if name != DEFAULT_POLICY:
        return record
    _check_default(record)
    # The targets do not apply without a healthy local instance, and agents of 2.1 ignore them.
    failover = (*dict.fromkeys((*remote_targets(record), *record.failover)),)
    _check_length("Failover (with the Targets in other datacenters)", len(failover))
    return replace(record, failover=failover)


def _check_default(record: RoutingRecord) -> None:
    """Reject the fields that make sense only for one service."""
    for field, is_set in (
        ("MinHealthy", record.min_healthy != 1),
        ("Prefer", record.prefer),
        ("FailOpen", record.fails_open),
        ("Weighted", record.is_weighted),
    ):
        if is_set:
            raise PolicyError(field, "the default policy accepts only Targets, Failover, NearestN")


def reject_domains(record: RoutingRecord, domains: Collection[str]) -> None:
    """Raise `PolicyError` for a target such as `web.service.consul`, whose datacenter is a domain.

    Such a target is well formed, but it would have no instances, because `consul` would be read as
    an unknown datacenter.
    """
    targets = [target.name for target in record.targets]
    for field, names in ("Targets", targets), ("Failover", record.failover):
        for name in names:
            if (datacenter := split_name(name).datacenter) and datacenter in domains:
                short = name.removesuffix(f".service.{datacenter}")
                raise PolicyError(field, f"expected {short!r} without the DNS domain, got {name!r}")


def policy_json(record: RoutingRecord) -> dict[str, object]:
    """Return a routing policy in the JSON form of the HTTP API."""
    return {
        "Name": record.id,
        "Targets": [{"Name": target.name, "Weight": target.weight} for target in record.targets],
        "Failover": record.failover,
        "NearestN": record.nearest_n,
        "MinHealthy": record.min_healthy,
        "Prefer": record.prefer,
        "FailOpen": record.fails_open,
        "Weighted": record.is_weighted,
    }


def _targets(fields: JsonFields, policy: str) -> tuple[WeightedTarget, ...]:
    given = fields.nested_list("Targets")
    _check_length("Targets", len(given))
    targets: list[WeightedTarget] = []
    for position, entry in enumerate(given):
        path, entry = f"Targets[{position}]", entry or JsonFields({})
        name = entry.string("Name")
        if entry.has("Weight") and not entry.is_given("Weight"):
            # A script with an unset variable must not give a canary the default weight.
            raise PolicyError(f"{path}.Weight", f"expected 0 to {ROUTING_WEIGHT_MAX}, got null")
        weight = _number(entry, "Weight", f"{path}.Weight", 0, ROUTING_WEIGHT_MAX, default=1)
        entry.finish()
        if policy != DEFAULT_POLICY:
            name = _target_name(f"{path}.Name", name)
        elif name != DEFAULT_POLICY:
            name = _in_datacenter(f"{path}.Name", name)
        targets.append(WeightedTarget(name, weight))
    if targets and not any(target.weight for target in targets):
        raise PolicyError("Targets", "expected at least one Weight above 0")
    return tuple(targets)


def _failover(fields: JsonFields, policy: str) -> tuple[str, ...]:
    names = fields.strings("Failover")
    _check_length("Failover", len(names))
    parse = _in_datacenter if policy == DEFAULT_POLICY else _target_name
    return tuple(parse(f"Failover[{position}]", name) for position, name in enumerate(names))


def _in_datacenter(path: str, name: str) -> str:
    start, _, datacenter = name.rpartition(".")
    if start.lower() != f"{DEFAULT_POLICY}.service" or not is_valid_name(datacenter):
        raise PolicyError(path, f"expected *.service.DATACENTER, got {name!r:.100}")
    return name.lower()


def _check_length(path: str, length: int) -> None:
    if length > ROUTING_LIST_MAX:
        raise PolicyError(path, f"expected at most {ROUTING_LIST_MAX} entries, got {length}")


def _target_name(path: str, name: str) -> str:
    if not is_valid_name(name):
        expected = "[TAG.]SERVICE or [TAG.]SERVICE.service.DATACENTER"
        raise PolicyError(path, f"expected {expected}, got {name!r:.100}")
    return name.lower()


def _number(
    fields: JsonFields, key: str, path: str, lowest: int, highest: int, *, default: int
) -> int:
    value = fields.integer(key) if fields.is_given(key) else default
    if not lowest <= value <= highest:
        raise PolicyError(path, f"expected {lowest} to {highest}, got {value!s:.30}")
    return value


def _preference(given: str) -> Preference:
    known: tuple[Preference, ...] = get_args(Preference)
    for preference in known:
        if given == preference:
            return preference
    raise PolicyError("Prefer", f"expected node, zone or region, got {given!r:.100}")
