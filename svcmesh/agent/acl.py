"""Access control on one agent: its own tokens, who has all others, and what is reported of them.

Servers know tokens by their store. Any other agent has a book of them, and asks for what is not in
it. Who asks the judge is up to each way into the agent.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from random import Random
from typing import TYPE_CHECKING, Final

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.reports import DenialReports
from svcmesh.acl.resolver import AclResolver, TokenSource
from svcmesh.acl.rpc_methods import Offers
from svcmesh.acl.server_sync import ServerSync
from svcmesh.acl.token_cache import TokenCache
from svcmesh.acl.token_replica import TokenReplica
from svcmesh.agent.acl_replication import AclReplicator, failing_copy
from svcmesh.agent.settings import default_access
from svcmesh.api.components import CopyStatus
from svcmesh.catalog.readiness import Readiness
from svcmesh.cluster.lan.servers import Servers
from svcmesh.cluster.wan.rpc import DatacenterRpc
from svcmesh.config import AgentConfig
from svcmesh.diagnostics.detectors.acl import CopyFacts
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcPool
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from svcmesh.store.store import ConsistentStore

if TYPE_CHECKING:
    from svcmesh.migration.coexistence.coexistence import Coexistence

JOINING_S: Final = 10.0
"""So long a token that only servers know waits for an agent that has just started to find them."""


class AccessControl:
    """What of it an agent has. While it is off, that is only the agent's own tokens."""

    def __init__(
        self,
        config: Callable[[], AgentConfig],
        disk: GroupCommitter,
        store: ConsistentStore,
        servers: Servers,
        calls: RpcPool,
        remote: DatacenterRpc,
        tokens: AgentTokenStore,
        readiness: Readiness,
        guest: "Coexistence | None",
    ) -> None:
        """`config` gives what is in force; `tokens` are the agent's own.

        `readiness` says when it has met the others.
        `guest`: in a cluster of Consul's, whose servers know all others.
        """
        at_start = config()
        self.tokens, self._guest = tokens, guest
        self._has_moved = asyncio.Event()
        self._is_moved = not self.asks_consul
        self._store, self._config = store, config
        self.judge: AclResolver | None = None
        self.denied: DenialReports | None = None
        self._book: TokenReplica | None = None
        self._copier: AclReplicator | None = None
        self.to_servers = ServerSync(
            calls, servers.addresses, tokens, node_name=at_start.node_name, rng=Random()
        )
        if not at_start.acl.enabled:
            return

        def is_lenient() -> bool:
            return not config().acl.enforce

        name, to_servers = at_start.node_name, self.to_servers
        source: TokenSource | None = store.tokens
        if source is None:
            default = default_access(at_start)
            source = self._book = TokenReplica(
                TokenCache(
                    calls,
                    servers.addresses,
                    default=default,
                    joined=lambda: readiness.wait(JOINING_S),
                ),
                to_servers,
                disk,
                datacenter=at_start.datacenter,
                default=default,
            )
        if guest is not None:
            source = guest.token_source(source, at_start.acl)
        recall = (lambda _: None) if store.tokens is None else store.tokens.recall
        self.judge = judge = AclResolver(
            self.tokens,
            source,
            node_name=name,
            is_lenient=is_lenient,
            recall=recall,
            asks_others=lambda: self.asks_consul,
        )
        if guest is not None:
            guest.counting.listen(self._follow_store)
        self.denied = DenialReports(judge.denials, to_servers, disk, is_lenient=is_lenient)
        if at_start.server and at_start.copies_access:
            primary = at_start.primary_datacenter
            self._copier = AclReplicator(store, remote, judge, primary=primary)

    @property
    def copied(self) -> CopyStatus | None:
        """On a server outside of the primary data center: how far that was copied."""
        return None if self._copier is None else self._copier.status

    @property
    def problems(self) -> list[str]:
        """What this agent lacks, in sentences."""
        return [] if self._book is None or self.asks_consul else self._book.problems

    def _follow_store(self) -> None:
        """Have our own tokens judged by whoever's store counts.

        Until that is done, nobody is told that there is nothing to see.
        """
        if self.judge is not None and self._is_moved is self.asks_consul:
            self._is_moved = not self.asks_consul
            self.judge.forget_own()
            self._has_moved.set()

    async def _judge_anew(self, judge: AclResolver) -> None:
        while True:
            await self._has_moved.wait()
            self._has_moved.clear()
            await judge.look()

    @property
    def asks_consul(self) -> bool:
        """Whether Consul's servers have the store that counts, and tokens with it."""
        return self._guest is not None and self._guest.asks_consul

    @property
    def methods(self) -> Offers:
        """What other agents may call."""
        reports = {} if self.denied is None else self.denied.methods
        return {**reports, **({} if self._copier is None else self._copier.methods)}

    def act_as_agent(self) -> None:
        """Make the calls of this task for the agent, and not for whoever has begun it."""
        is_server = self._store.server is not None
        TOKEN.set(None if is_server else self.tokens.agent or ANONYMOUS)

    def lenient(self) -> list[str]:
        """Names of agents that have told us, a server, that they refuse nobody."""
        if self.denied is None:
            return []
        return [name for name, report in self.denied.reports().items() if report.is_lenient]

    async def failing_copy(self) -> CopyFacts | None:
        """Why the primary data center is not copied to ours, or this server could not do it."""
        config = self._config()
        if self.judge is None or not config.copies_access:
            return None
        is_ours, status = self._store.access.is_here, self.copied
        if status is not None and (is_ours or status.failure):
            why, since_utc = status.failure, status.failing_since_ns_utc / 1e9
        else:
            why, since_utc = await failing_copy(self._store)
            is_ours = True
        if not why:
            return None
        return CopyFacts(config.primary_datacenter, why, since_utc, is_copied=not is_ours)

    def work(self) -> Iterator[Coroutine[None, None, None]]:
        """What has to run as long as the agent does."""
        yield self.tokens.keep()
        if self.judge is not None:
            yield self.judge.run()
            if self._guest is not None:
                yield self._judge_anew(self.judge)
        if self._copier is not None:
            yield self._copier.run()
        # What our own servers are told or asked has no place in a cluster of Consul's.
        if self._book is not None:
            yield self._afterwards(self._book.run)
            yield self._book.keep()
        if self.denied is not None:
            yield self._afterwards(self.denied.run)

    async def _afterwards(self, work: Callable[[], Awaitable[None]]) -> None:
        if self._guest is None:
            await work()
        else:
            await self._guest.afterwards(work)
