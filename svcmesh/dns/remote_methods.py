"""Server endpoint for DNS lookups from other datacenters and from starting client agents.

`remote_codec.py` has the format.
"""

import secrets
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import AclResolver, AclUnavailableError, UnknownTokenError
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.health import has_tags, instance_status, is_passing
from svcmesh.catalog.view.topics import Topic, node_topic, service_checks_topic, service_topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.errors import check_answerable
from svcmesh.dns.remote_codec import (
    INSTANCES_MAX,
    FoundInstances,
    FoundNode,
    LookupLocalService,
    LookupNode,
    LookupService,
    PackedInstance,
    RemoteInstance,
    pack_instance,
    pack_node,
)
from svcmesh.lib.loop.events import is_true_within
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.net.rpc import ErrorCode, RpcError, RpcMethods, seconds_untrusted
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.routing.answers import instance_answer, node_answer

WAIT_S_MAX: Final = 600.0


class RemoteDnsEndpoint:
    """Serves DNS lookups from other datacenters. `rng` picks the instances of a large service."""

    def __init__(
        self,
        view: CatalogView,
        readiness: Readiness,
        *,
        rng: Random,
        resolver: AclResolver | None = None,
    ) -> None:
        """Create the endpoint. `resolver` resolves callers' tokens; None if ACLs are disabled.

        `readiness` decides when a lookup fails, so that the caller tries another server.
        """
        self._view, self._readiness, self._rng, self._resolver = view, readiness, rng, resolver
        self._run_id = secrets.token_hex(6)
        """Version prefix, so that versions from other servers or earlier runs never match."""

    @property
    def methods(self) -> RpcMethods:
        """The RPC handlers, by method name."""
        return {
            **LookupService.handled_by(self._handle_service),
            **LookupLocalService.handled_by(self._handle_local_service),
            **LookupNode.handled_by(self._handle_node),
        }

    async def _handle_service(self, lookup: LookupService, timeout_s: float) -> FoundInstances:
        name = lookup.name
        topics = (service_topic(name), service_checks_topic(name))
        await self._wait(topics, lookup.version, min(lookup.wait_s, timeout_s))
        version = self._version(topics)
        return FoundInstances(version, await self._instances(name, lookup.tag, lookup.prefers_wan))

    async def _handle_local_service(
        self, lookup: LookupLocalService, _: float
    ) -> FoundInstances | None:
        self._check_ready(is_found=False)
        if self._declines(lookup.name.lower(), lookup.tag and lookup.tag.lower()):
            return None
        return FoundInstances("", await self._instances(lookup.name, lookup.tag, prefers_wan=False))

    def _declines(self, name: str, tag: str | None) -> bool:
        """Return True if the DNS response for a name depends on more than its instances.

        The client agent then waits for its own catalog.
        """
        if self._view.routing.find(name, tag) is not None:
            return True
        tags = self._view.folded_tags(name)
        # The suffix of a dotted tag exists without records (RFC 8020).
        return tag is not None and tag not in tags and any(one.endswith(f".{tag}") for one in tags)

    async def _handle_node(self, lookup: LookupNode, timeout_s: float) -> FoundNode:
        topics = (node_topic(lookup.name),)
        await self._wait(topics, lookup.version, min(lookup.wait_s, timeout_s))
        row = self._view.node(lookup.name)
        if row is not None and self._resolver is not None:
            row = row if (await _caller_filter(self._resolver)).node(row.name) else None
        self._check_ready(is_found=row is not None)
        node = None if row is None else pack_node(node_answer(row, prefers_wan=lookup.prefers_wan))
        return FoundNode(self._version(topics), node)

    async def _instances(
        self, name: str, tag: str | None, prefers_wan: bool
    ) -> list[PackedInstance]:
        wanted = () if tag is None else (tag.lower(),)
        may_read = None
        if self._resolver is not None:
            result_filter = await _caller_filter(self._resolver)
            may_read = result_filter.instances
            if missing := result_filter.missing_for_all(self._view.service_rows(name.lower())):
                what = f"a lookup of {name} from another datacenter or a starting agent"
                await self._resolver.hide_from_token(TOKEN.get() or "", missing, what)
        found = await collect(
            tuple(self._view.service_rows(name.lower())),
            lambda row: (
                row.node.is_shown and (may_read is None or may_read(row)) and has_tags(row, wanted)
            ),
        )
        self._rng.shuffle(found)
        packed: list[PackedInstance] = []
        for row in found:
            if instance_status(row) is not HealthStatus.CRITICAL:
                answer = instance_answer(row, prefers_wan=prefers_wan)
                packed.append(pack_instance(RemoteInstance(answer, is_passing(row))))
            if len(packed) >= INSTANCES_MAX:
                break
        self._check_ready(is_found=bool(packed))
        return packed

    def _check_ready(self, *, is_found: bool) -> None:
        check_answerable(self._readiness.doubt, is_empty=not is_found)

    def _version(self, topics: tuple[Topic, ...]) -> str:
        return f"{self._run_id}:{self._view.topic_index(topics)}"

    async def _wait(self, topics: tuple[Topic, ...], version: str, wait_s: float) -> None:
        """Block until the version of `topics` differs from `version`, or `wait_s` elapses."""

        def watch(on_change: Callable[[], None]) -> Callable[[], object]:
            return partial(self._view.cancel_watch, self._view.watch(topics, on_change))

        wait_s = seconds_untrusted(wait_s, max_s=WAIT_S_MAX)
        await is_true_within(lambda: version != self._version(topics), wait_s, watch)


async def _caller_filter(resolver: AclResolver) -> ResultFilter:
    """Return the result filter for the current RPC's token. An unknown token may read nothing.

    Raises:
        RpcError: The token cannot be resolved now. An empty result would become NXDOMAIN.
    """
    try:
        return ResultFilter((await resolver.find(TOKEN.get() or "")).authorizer)
    except UnknownTokenError:
        return ResultFilter(Authorizer(()))
    except AclUnavailableError as error:
        raise RpcError(ErrorCode.NO_LEADER, str(error)) from error
