"""A router for a single datacenter, and routing policies from their JSON fields."""

from collections.abc import Callable
from random import Random

from dnsserver import RemoteLookupFailure
from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.routing.definition import parse_policy
from svcmesh.routing.remote import RemoteName, RemoteTargets
from svcmesh.routing.router import Router


class NoOtherDatacenters:
    def live_service(self, name: RemoteName) -> RemoteLookupFailure:
        return RemoteLookupFailure.UNKNOWN

    def previous(self, _: RemoteName) -> None:
        return None

    def lacks_local_servers(self) -> bool:
        return False

    def is_known(self, _: RemoteName) -> bool:
        return False

    def is_watched(self, _: RemoteName) -> bool:
        return False

    def watched_state(self) -> None:
        return None

    def is_evicted(self, _: RemoteName) -> bool:
        return False

    def is_lost(self, _: str) -> bool:
        return False

    def last_known(self, name: RemoteName) -> None:
        return None


def no_remote_targets(view: CatalogView) -> RemoteTargets:
    async def places() -> list[DcPlace]:
        return [DcPlace(view.datacenter, ())]

    return RemoteTargets(NoOtherDatacenters(), places, lambda: True, Random(1))


def local_router(view: CatalogView, only_passing: Callable[[], bool] = lambda: False) -> Router:
    return Router(view, no_remote_targets(view), only_passing)


def set_policy(view: CatalogView, name: str, *targets: str, **fields: object) -> None:
    """Write a policy. Each of `targets` is `NAME=WEIGHT`, and `fields` are those of the API."""
    pairs = (target.split("=") for target in targets)
    body = {"Targets": [{"Name": each, "Weight": int(weight)} for each, weight in pairs], **fields}
    record = parse_policy(name, body)
    view.apply(RecordChanged(ExternalNode(""), Kind.ROUTING, record.id, None, record))


def delete_policy(view: CatalogView, name: str) -> None:
    view.apply(RecordChanged(ExternalNode(""), Kind.ROUTING, name, None, None))
