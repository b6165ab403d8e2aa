"""Keeps `svcmesh routing` from turning a name's default failover on or off as a side effect.

A name's own policy replaces the default. So a canary would end the failover of a web service, and
deleting the canary's policy would start the failover of a database that had been kept local.
"""

from collections.abc import Iterable
from typing import NamedTuple

from svcmesh.catalog.readiness import Doubt
from svcmesh.catalog.records import DEFAULT_POLICY, RoutingRecord
from svcmesh.catalog.view.routing import can_inherit
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.urls import path_segment
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.names import split_name

from ..client import Client, ForbiddenError, HttpStatusError, Json, NotFoundError
from ..dns_names import known_datacenters
from ..errors import CommandError


class Policies(NamedTuple):
    """A default policy that fails over, and the own policy of a name that could inherit it."""

    default: RoutingRecord
    own: RoutingRecord | None
    datacenter: str

    @property
    def exception(self) -> RoutingRecord | None:
        """The name's own policy, if that keeps it local."""
        return self.own if self.own and is_local(self.own, self.datacenter) else None


def read_policies(client: Client, name: str) -> Policies | None:
    """Return the policies that decide a name's failover, or None if it cannot inherit one.

    Raises:
        ApiError: A policy could not be read.
    """
    if not can_inherit(name.lower()):
        return None
    try:
        default = _stored(client, DEFAULT_POLICY)
    except ForbiddenError:
        return None  # Every token that can write a policy can read the default.
    except HttpStatusError as error:
        # An agent without servers cannot rule out a default. But it has none, and accepts writes.
        if any(doubt.value in str(error) for doubt in Doubt):
            return None
        raise
    if default is None:
        return None
    here = datacenter_of(client)
    return None if is_local(default, here) else Policies(default, _stored(client, name), here)


def keep_failover(policies: Policies, name: str, body: Json, *, is_forced: bool) -> str:
    """Add the name's present failover to the `body` of a canary. Return the added flags, if any.

    Raises:
        CommandError: `body` is the name's first policy, and may or may not be meant to keep it
            local, because `-target=blue.web` and `-target=primary.db` look the same.
    """
    try:
        new = parse_policy(name, body)
    except SvcmeshError:
        return ""  # The agent reports the error.
    if not has_flags(new) or not is_local(new, policies.datacenter):
        return ""
    present = policies.own or policies.default
    remote = _remote(present.failover, policies.datacenter)
    failover = [one.replace(DEFAULT_POLICY, new.id) for one in remote]
    flags = [f"-failover={one}" for one in failover]
    flags += [f"-nearest={present.nearest_n}"] if present.nearest_n else []
    if flags and _is_canary(new):
        body["Failover"], body["NearestN"] = [*new.failover, *failover], present.nearest_n
        return " ".join(flags)
    if policies.own is None and not is_forced:
        raise CommandError(
            f"Error: {name} fails over to other datacenters by the default policy, which this one "
            f"would replace.\nNothing was written. To keep the failover, add {' '.join(flags)}. "
            f"To keep {name} local, add -nearest=0."
        )
    return ""


def datacenter_of(client: Client) -> str:
    """Return the lowercase datacenter whose policies `client` reads and writes."""
    return client.datacenter.lower() or known_datacenters(client)[0]


def has_flags(policy: RoutingRecord) -> bool:
    return policy != parse_policy(policy.id, {})


def is_local(policy: RoutingRecord, datacenter: str) -> bool:
    """Return whether a policy of `datacenter` never uses a different datacenter."""
    names = [*(one.name for one in policy.targets if one.weight), *policy.failover]
    return not policy.nearest_n and not _remote(names, datacenter)


def _stored(client: Client, name: str) -> RoutingRecord | None:
    try:
        return parse_policy(name.lower(), client.get(f"/v1/routing/{path_segment(name)}"))
    except NotFoundError:
        return None


def _is_canary(policy: RoutingRecord) -> bool:
    """Return whether a policy only divides the traffic between the name and some of its tags.

    With `MinHealthy` or `FailOpen`, a failover would also change which local instances are used.
    """
    targets = [split_name(one.name) for one in policy.targets]
    return (
        {one.service for one in targets} == {policy.id}
        and {bool(one.tag) for one in targets} == {False, True}
        and policy.min_healthy == 1
        and not policy.fails_open
    )


def _remote(targets: Iterable[str], datacenter: str) -> list[str]:
    return [one for one in targets if split_name(one).datacenter not in ("", datacenter)]
