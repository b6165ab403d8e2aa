"""The `Agent`, which creates all components, starts them and stops them.

This is the only module that knows all of them. The banner, signal handling and exit code are in
`process.py`.
"""

import asyncio
import logging
import time
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack
from functools import cached_property, partial
from itertools import chain
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from svcmesh import __version__
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.acl.rpc_methods import AllowedCallers, RpcMethod, RpcMethods
from svcmesh.agent.acl import AccessControl
from svcmesh.agent.address_change import wait_for_address_change
from svcmesh.agent.api_extensions import convert_consul_snapshot, cutover_routes
from svcmesh.agent.auto_reload import reload_on_change
from svcmesh.agent.backups import DeniedBackups
from svcmesh.agent.diagnostics import DiagnosticsCollector, hardening_facts, pool_facts
from svcmesh.agent.integrations import integrations
from svcmesh.agent.joining import Joining
from svcmesh.agent.mesh import create_mesh, mesh_facts, mesh_record_tasks, primary_methods
from svcmesh.agent.notify import is_host_shutting_down, is_managed, notify_service_manager
from svcmesh.agent.persistent_state import OwnState
from svcmesh.agent.reload_handlers import ReloadHandlers
from svcmesh.agent.reloading import CurrentConfig, Reloading
from svcmesh.agent.rpc import AgentRpc
from svcmesh.agent.settings import (
    local_node,
    local_settings,
    node_record,
    restart_wait_s,
    server_record,
    server_settings,
)
from svcmesh.agent.watches import Watches
from svcmesh.api import HttpApi
from svcmesh.api.common import forwarding, leader
from svcmesh.catalog import confirmation
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.view.coordinates import SNAPSHOT_INTERVAL_S, NodeCoordinates
from svcmesh.cluster.lan.events import UserEvents
from svcmesh.cluster.lan.lan import LanPool, gossip_config
from svcmesh.cluster.lan.servers import FailedServers, Servers
from svcmesh.cluster.lan.tags import CUT_OFF_TAG
from svcmesh.cluster.remote_commands.delivery import Delivery
from svcmesh.cluster.remote_commands.executor import CommandExecutor
from svcmesh.cluster.remote_commands.poller import CommandPoller
from svcmesh.cluster.wan.health import DcHealthTable
from svcmesh.cluster.wan.rpc import DatacenterRpc
from svcmesh.cluster.wan.serving import RemoteServing
from svcmesh.cluster.wan.wan_client import WanDisabled, WanViaServers
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners, tls_settings
from svcmesh.config.reloading import reload_config
from svcmesh.diagnostics.consistency import CatalogConsistency
from svcmesh.diagnostics.history.recorder import HistoryRecorder
from svcmesh.dns.remote_methods import RemoteDnsEndpoint
from svcmesh.dns.server import DnsRuntime
from svcmesh.errors import JoinError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import RpcPool
from svcmesh.net.tls.contexts import RpcStatus, TlsMaterial
from svcmesh.queries.execution import QueryEngine
from svcmesh.queries.failover import QueryFailover
from svcmesh.queries.prepared import PreparedQueries
from svcmesh.queries.remote_methods import QueryMethods
from svcmesh.services.local import LocalState
from svcmesh.services.persistence import load_persisted
from svcmesh.store.forwarding.rate import CallRate
from svcmesh.store.server_connectivity import ConnectivityMonitor
from svcmesh.store.store import ConsistentStore
from svcmesh.telemetry.initial_series import declare_initial_series
from svcmesh.telemetry.log_streams import LogStreams
from svcmesh.telemetry.logs import log_failures
from svcmesh.telemetry.metrics import Metrics, MetricsRuntime
from svcmesh.ui import Page

if TYPE_CHECKING:
    from svcmesh.agent.auto_encrypt import CertificateIssuer, CertificateRenewer
    from svcmesh.agent.cutover import Cutover
    from svcmesh.api.extensions import Upstream
    from svcmesh.cluster.wan.wan import WanPool
    from svcmesh.diagnostics.doctor import Doctor
    from svcmesh.diagnostics.findings import Findings
    from svcmesh.diagnostics.instances import Explainer
    from svcmesh.diagnostics.preceding.finder import PrecedingChanges
    from svcmesh.migration.coexistence.coexistence import Coexistence

logger = logging.getLogger("agent")

DRAIN_S: Final = 1.0
"""How long shutdown waits for in-flight RPCs from other agents."""


class Closable(Protocol):
    """A component that holds resources which must be released."""

    async def close(self) -> None:
        """Release the resources. Safe to call even if the component was never started."""


class Agent:
    """A running agent and the components that the HTTP API uses.

    `start` binds all listeners and returns once the agent is serving. `stopped` is set when the
    agent should shut down, for example after `/v1/agent/leave` or when joining fails.
    """

    version = __version__

    def __init__(self, config: AgentConfig, data_dir: DataDir) -> None:
        """Create all components and load the state of earlier runs. Blocks on disk I/O.

        Raises:
            ConfigError: The certificates are unusable.
            StorageError: The data directory cannot be read or written.
        """
        self.stopped = asyncio.Event()
        self.failure: str | None = None
        """The error that made the agent stop itself, or None."""
        self.should_restart = False
        """Whether the agent stopped in order to be restarted."""
        self._leaving: asyncio.Task[None] | None = None
        self._tasks = BackgroundTasks()
        self._current, self._data_dir = CurrentConfig(config), data_dir
        name, datacenter = config.node_name, config.datacenter

        self.metrics = Metrics(self.counters, now_utc=time.time())
        declare_initial_series(self.metrics, is_server=config.server)

        # Node identity and LAN gossip.
        tls = TlsMaterial(tls_settings(config))
        disk = GroupCommitter(data_dir)
        self._own = own = OwnState(config, disk)
        self.node_id = own.node_id
        self.lan = lan = LanPool(config, disk, own.node_id, own.lan)

        # The catalog, and this agent's services and checks.
        self.catalog = catalog = Catalog(
            local_node(config, own), send=lan.pool.send_payload, raise_epoch=own.raise_epoch
        )
        self.view = view = catalog.view
        self.readiness = catalog.readiness
        self.local = local = LocalState(disk, catalog, local_settings(config), rng=Random())
        self.events = UserEvents(
            node=name, services=local.running.service_records, send=lan.send_user_event
        )

        # RPC and the WAN pool.
        self._calls = AgentRpc(
            self._current, tls, lan.pool, known_servers=lambda: self.store.known_servers()
        )
        calls = self._calls.pool
        self.wan = wan = _wan(config, disk, own, lan, catalog, calls)
        self._wan_pool = None if isinstance(wan, WanDisabled | WanViaServers) else wan
        self._joining = Joining(config, lan, self._wan_pool, give_up=self._stop)
        self._watches = Watches()

        # The local servers, the Raft state store, and forwarding to other datacenters.
        servers = Servers(
            lambda: lan.servers,
            lan.members,
            is_server=config.server,
            selection=own.selected_cluster,
        )
        self._failed = FailedServers(servers, calls)
        lan.listen(self._failed.note_members)
        settings = server_settings(config, self._joining, self.metrics.sample)
        rate = None
        if not config.server:
            rate = CallRate(lambda: self.config.limits, now=time.monotonic())
        self.store = store = ConsistentStore(own.node_id, catalog, servers, calls, settings, rate)
        self._confirmation = confirmation.WriteConfirmation(
            catalog,
            calls,
            lambda: ((one.name, one.address) for one in servers.alive() if one.name != name),
        )
        catalog.wait_for_servers = self._confirmation.wait
        self.remote = remote = DatacenterRpc(
            calls,
            datacenter=datacenter,
            node_name=name,
            own_servers=servers.addresses,
            topology=wan if config.server else None,
        )

        # ACLs and coexistence mode.
        tokens = AgentTokenStore(config.acl, disk)
        self.coexistence: Coexistence | None = None
        self.upstream: Upstream | None = None
        if config.consul.is_coexisting or config.consul.datacenters:
            # Imported lazily, like all migration code.
            from svcmesh.agent.coexistence import create_coexistence
            from svcmesh.migration.coexistence.api_upstream import ConsulUpstream

            self.coexistence = create_coexistence(
                lambda: self.config, tokens, tls, lan, catalog, local.running
            )
            self.upstream = ConsulUpstream(self.coexistence, config.consul)
        self._access = access = AccessControl(
            lambda: self.config,
            disk,
            store,
            servers,
            calls,
            remote,
            tokens,
            catalog.readiness,
            self.coexistence,
        )
        self.acl_resolver, self.denied, self.acl_replication = (
            access.resolver,
            access.denied,
            access.replication_status,
        )
        self.cutover: Cutover | None = None
        if self.coexistence is not None and config.consul.is_coexisting:
            from svcmesh.agent import cutover as cutover_setup

            self.cutover = cutover_setup.Cutover(
                lambda: self.config,
                self.coexistence.active_store,
                data_dir,
                disk,
                lan,
                catalog,
                self.events,
                store,
                tls,
                self._read_locally,
            )
        self.mesh = create_mesh(config, store, access.to_servers, disk, tls, self.coexistence)

        # Remote commands, sent and received.
        executor = CommandExecutor(local, self.acl_resolver, node_name=name)
        self.remote_commands = Delivery(
            executor,
            calls,
            servers.alive,
            self.acl_resolver,
            node_name=name,
            is_server=config.server,
        )
        self._command_poller = CommandPoller(
            executor, calls, servers.addresses, access.act_as_agent, Random(), node_name=name
        )

        # Prepared queries and DNS.
        self.coordinates = NodeCoordinates(view, moves=lan.moves)
        if self.coexistence is None:
            self._failover = QueryFailover(remote, wan.places, lambda: wan.knows_datacenters)
        else:
            from svcmesh.agent.coexistence import create_failover

            self._failover = create_failover(
                remote, wan.places, self.coexistence, lambda: wan.knows_datacenters
            )
        engine = QueryEngine(view, self.coordinates, node_name=name, rng=Random())
        self.queries = queries = PreparedQueries(
            engine, catalog, store.service, self._failover, self.acl_resolver
        )
        has_dns = config.ports.dns > 0
        self._dns = None
        if has_dns:
            external = None
            if self.coexistence is not None:
                from svcmesh.migration.coexistence.dns_source import ConsulDnsSource

                external = ConsulDnsSource(self.coexistence)
            self._dns = DnsRuntime(config, catalog, queries, remote, self.acl_resolver, external)
        others = None if self._dns is None else self._dns.others
        self._integrations = tuple(integrations(self, others, tls.grpc, self.coexistence))

        # History, diagnostics and telemetry.
        self.changes = catalog.change_log
        self._history = HistoryRecorder(
            self.changes, view, self.readiness, node=name, data_dir=data_dir.root
        )
        self.consistency = CatalogConsistency(catalog.replica, view, clock=time.monotonic)
        server_addresses = None if config.server else servers.addresses
        dc_health = DcHealthTable(wan, calls, datacenter=datacenter, asked=server_addresses)
        self._facts = DiagnosticsCollector(
            node=name,
            data_dir=data_dir.root,
            bind_addr=config.bind_addr,
            encrypt_verify_incoming=config.encrypt_verify_incoming,
            lan=lan,
            tls=tls,
            store=store,
            access=access,
            coexistence=self.coexistence,
            consistency=self.consistency,
            reloading=lambda: self.reloading.facts,
            hardening=lambda: hardening_facts(self.config, lan, local.running.table),
            failures=self._failures,
            calls=calls,
            clock_drift_s=lambda: catalog.replica.clock_drift_s,
            pool=lambda: pool_facts(lan, self._wan_pool, catalog),
            dns=lambda: None if self._dns is None else self._dns.facts(),
            mesh=lambda: mesh_facts(self.mesh, has_access_control=self.acl_resolver is not None),
            datacenters=dc_health.all,
            services=local.running.service_records,
        )
        self._denied_backups = DeniedBackups(lan.pool.set_tag)
        self._connectivity = ConnectivityMonitor(
            calls,
            store.servers_to_probe,
            announce=lambda reason: lan.pool.set_tag(CUT_OFF_TAG, reason),
            agents=lan.pool.present_count,
            rng=Random(),
        )
        self.logs = LogStreams()
        self._metrics_runtime = MetricsRuntime(self.metrics)

        # The HTTP API and the RPC methods.
        page = Page().answer if config.ui_config.enabled else None
        self.convert_snapshot = convert_consul_snapshot
        cutover = cutover_routes(None if self.cutover is None else self.cutover.calls)
        self._http = HttpApi(self, tls=tls.https, page=page, extra_routes=[cutover])
        names = RemoteDnsEndpoint(
            view,
            is_ready=lambda: catalog.is_ready,
            is_partial=lambda: catalog.readiness.is_partial,
            rng=Random(),
            resolver=self.acl_resolver,
        )
        remote_methods = {
            forwarding.METHOD: self._http.serve_datacenter,
            leader.PRIMARY: self._http.serve_secondary,
            **access.primary_methods,
            **primary_methods(store, self.mesh, self.acl_resolver),
            **QueryMethods(
                queries, lambda: catalog.is_ready, lambda: catalog.readiness.is_partial
            ).methods,
            **names.methods,
        }
        self._serving = RemoteServing(remote, remote_methods)
        self.offers: RpcMethods = {
            **store.methods,
            **wan.methods,
            **dc_health.methods,
            **self._serving.methods,
            leader.METHOD: RpcMethod(self._http.serve_agent, AllowedCallers.ALL),
            confirmation.METHOD: RpcMethod(self._confirmation.handle, AllowedCallers.ALL),
            **access.methods,
            **({} if self.cutover is None else self.cutover.methods),
            **self.remote_commands.methods,
            **self.mesh.methods,
        }
        self._auto_encrypt: CertificateIssuer | CertificateRenewer | None = None
        enrollment = self._create_auto_encrypt(servers, tokens)
        self._calls.create_server(self.offers, enrollment, self.acl_resolver)
        self.calls = RpcStatus(tls, self._calls.server.callers)

        appliers = ReloadHandlers(
            self,
            self._joining,
            access.tokens,
            self._watches,
            self._calls,
            self._dns,
            self._integrations,
        )
        self.reloading: Reloading = Reloading(
            self._current,
            appliers=appliers.by_setting(),
            apply_files=appliers.apply_files,
            read=partial(reload_config, installed_keys=self._installed_keys),
            installed_keys=self._installed_keys,
        )

    def _installed_keys(self, setting: str) -> tuple[bytes, ...]:
        """Return the keys in the LAN keyring if `setting` is "encrypt", else in the WAN keyring."""
        owner = self.lan if setting == "encrypt" else self._wan_pool
        keyring = None if owner is None else owner.pool.keys
        return () if keyring is None else keyring.keys

    def _create_auto_encrypt(self, servers: Servers, tokens: AgentTokenStore) -> RpcMethods:
        """Create this agent's side of `auto_encrypt`, if any. Return the enrollment methods."""
        config, coexistence = self.config, self.coexistence
        if not (config.tls.requests_certificate or config.tls.issues_certificates):
            return {}
        from svcmesh.agent.auto_encrypt import CertificateIssuer, CertificateRenewer

        if config.tls.requests_certificate:
            self._auto_encrypt = CertificateRenewer(
                self._calls,
                servers.addresses,
                lambda: tokens.agent,
                node_name=config.node_name,
                is_enabled=lambda: coexistence is None or coexistence.active_store.is_svcmesh,
                rng=Random(),
            )
        elif self.store.mesh is not None and self.mesh.offer is not None:
            self._auto_encrypt = CertificateIssuer(
                self._calls,
                self.store.mesh,
                self.mesh.offer,
                datacenter=config.datacenter,
                requires_gossip_key=config.encrypt_verify_incoming,
            )
            return self._auto_encrypt.methods
        return {}

    # -- starting and stopping --------------------------------------------------------------

    async def start(self) -> None:
        """Bind listeners, publish local records, start serving, and join the cluster.

        Raises:
            GossipError, DnsServerError, OSError: An address cannot be bound.
            StorageError: The data directory cannot be read or written.
        """
        config, catalog = self.config, self.catalog
        catalog.start()
        # Publish before gossip starts: loading thousands of definitions would delay probe acks.
        self._publish()
        catalog.has_published = True
        self.lan.listen_for_duplicate_ids(self.store.report_duplicate_id)
        await self.lan.start(catalog, self.events)
        self.coordinates.refresh()
        if self._wan_pool is not None and not config.consul.is_coexisting:
            await self._wan_pool.start()
        if config.server:
            await self._calls.server.start(config.bind_addr, config.ports.server)
        self.store.start()
        if self.cutover is not None:
            self.cutover.start()
        if self.store.server is not None:
            # Imported lazily: only servers need them.
            from svcmesh.queries.session_bound import BoundQueries
            from svcmesh.queries.token_accessors import TokenAccessorRewriter

            bound = BoundQueries(self.view, catalog, self.store.service, self.store.server)
            self._tasks.spawn(bound.run())
            if self.acl_resolver is not None:
                consensus = self.store.server.consensus
                names = TokenAccessorRewriter(
                    catalog, self.acl_resolver, lambda: consensus.is_leader
                )
                self._tasks.spawn(names.run())
        shared = mesh_record_tasks(config, self.store, self.remote, self.acl_resolver)
        for work in chain(self._access.work(), self.mesh.work(), shared):
            self._tasks.spawn(work)
        if (acl_facts := self._facts.local_acl_facts()) is not None:
            from svcmesh.diagnostics.detectors.acl import access_problems
            from svcmesh.diagnostics.problems import format_problem

            # The agent has not joined yet, so it is normal that no server can resolve tokens.
            acl_facts = replace(acl_facts, token_errors=())
            for problem in access_problems(acl_facts, ResultFilter(EVERYTHING), config.node_name):
                logger.warning("%s", format_problem(problem))
        self._tasks.spawn(self.remote.run())
        if self._auto_encrypt is not None:
            self._tasks.spawn(self._auto_encrypt.run())
        if not config.server:
            self._tasks.spawn(self._command_poller.run())
        if self._dns is not None:
            await self._dns.start()
        if self.coexistence is not None:
            self.coexistence.start(self._set_wan_membership)
        await self._start_http()
        for integration in self._integrations:
            await integration.start()
        self._metrics_runtime.start()
        try:
            await self._joining.join_at_start(config)
        except JoinError as error:
            self._stop(f"joining failed: {error}")
        self._joining.retry_join(config)
        self._tasks.spawn(notify_service_manager(self._is_ready))
        self._watches.run(config)
        if config.auto_reload_config:
            self._tasks.spawn(reload_on_change(self._current, self.reloading))
        self._own.start(lambda: self.view.index)
        self._history.start()
        self._tasks.spawn(self._restart_on_address_change())
        self._tasks.spawn(self._refresh_coordinates())
        self._tasks.spawn(self._facts.sample_health())
        self._tasks.spawn(self._connectivity.run())

    def _is_ready(self) -> bool:
        """Return True once the agent has found its peers and can answer DNS queries.

        Each condition has its own timeout. The DNS timeout starts after peer discovery.
        """
        return self._joining.has_searched() and (self._dns is None or self._dns.has_warmed_up())

    async def close(self) -> None:
        """Stop serving, release sockets and the data directory, and cancel a leave in progress."""
        if self._leaving is not None:
            self._leaving.cancel()
        async with AsyncExitStack() as ending:
            # Runs in reverse order, and continues if a component raises.
            ending.callback(self._data_dir.close)
            ending.callback(self._denied_backups.close)
            for part in self._components():
                ending.push_async_callback(part.close)
            ending.push_async_callback(self._tasks.cancel_all)
            ending.push_async_callback(self._drain)

    async def _drain(self) -> None:
        """Transfer Raft leadership, and let in-flight RPCs from other agents finish."""
        await self.store.transfer_leadership()
        self.remote_commands.close()
        await self._calls.server.drain(within_s=DRAIN_S)

    def _components(self) -> Iterator[Closable]:
        """Yield the components to close. They are closed in reverse order."""
        yield from (self._own, self.catalog, self.local)
        yield from (part for name, part in vars(self).items() if name in ("findings", "doctor"))
        yield from (self.lan, self._calls.pool)
        # Close the store before the RPC server, so that blocked callers get a response.
        yield from (self._calls.server, self._failed, self.store)
        if self._wan_pool is not None:
            yield self._wan_pool
        yield from (self._serving, self._failover, self._confirmation)
        if self.coexistence is not None:
            yield self.coexistence
        if self._dns is not None:
            yield self._dns
        yield from self._integrations
        if self.cutover is not None:
            yield self.cutover
        yield from (self._http, self._metrics_runtime, self._watches, self._history)

    def _publish(self) -> None:
        """Publish this node, with its persisted and configured services and checks."""
        config, catalog = self.config, self.catalog
        persisted = load_persisted(self._data_dir)
        catalog.member_alive(config.node_name, self.node_id, is_peer=True)
        catalog.put_own(node_record(config))
        if config.server:
            catalog.put_own(server_record(config))
        for warning in self._data_dir.warnings:
            logger.error("data_dir: %s", warning)
        self.local.load(persisted, config.services, config.checks)

    async def _start_http(self) -> None:
        addresses = http_listeners(self.config)
        if not addresses:
            return
        await self._http.start(addresses)
        for address in addresses:
            kind = "HTTPS" if isinstance(address, TcpAddress) and address.is_tls else "HTTP"
            logger.info("Started %s server: address=%s", kind, address)

    async def leave(self) -> None:
        """Leave the cluster gracefully, and set `stopped` once the leave has been broadcast."""
        if self._leaving is None:
            self._leaving = asyncio.create_task(self._leave())
        await asyncio.shield(self._leaving)

    async def _leave(self) -> None:
        logger.info("leaving the cluster")
        # Transfer leadership before announcing the leave.
        await self.store.transfer_leadership()
        # Leaving removes local services from the catalog. Clients should keep their cached data.
        self.readiness.change(is_ready=False, is_alone=False)
        await self._joining.leave()
        self._own.has_left = True
        await self._own.save()
        logger.info("Graceful leave complete")
        self._stop(None)

    async def announce_restart(self) -> None:
        """Ask peers to wait for this agent to restart, unless the host is shutting down."""
        if not await is_host_shutting_down():
            wait_s = restart_wait_s(self.config, is_managed=is_managed())
            await self._joining.announce_restart(wait_s)

    async def _restart_on_address_change(self) -> None:
        await wait_for_address_change(lambda: self.readiness.is_alone, lambda: self.config)
        self.should_restart = True
        self._stop(None)

    def _stop(self, failure: str | None) -> None:
        self.failure = self.failure or failure
        self.stopped.set()

    async def _set_wan_membership(self, is_member: bool) -> None:
        """Join or leave the WAN pool. Servers stay out of it while Consul is authoritative."""
        if self._wan_pool is None or self._wan_pool.pool.is_started is is_member:
            return
        if not is_member:
            await self._wan_pool.leave()
            return
        await self._wan_pool.start()
        self._joining.retry_join_wan(self.config)

    async def _refresh_coordinates(self) -> None:
        while True:
            await next_tick(SNAPSHOT_INTERVAL_S)
            self.coordinates.refresh()

    async def _read_locally(self, target: str, token: str) -> Response:
        return await self._http.read_locally(target, token)

    # -- diagnostics -------------------------------------------------------------------------

    # These are created on first use, because most agents never need them.

    @cached_property
    def explainer(self) -> "Explainer":
        """Explains why a service instance is or is not returned by queries."""
        from svcmesh.diagnostics.instances import Explainer

        return Explainer(
            self.view,
            self.changes,
            own_name=self.config.node_name,
            own_check=self.local.running.find_check,
            only_passing=lambda: self.config.dns.only_passing,
        )

    @cached_property
    def preceding(self) -> "PrecedingChanges":
        """Finds what changed just before each problem began."""
        from svcmesh.diagnostics.preceding.finder import PrecedingChanges

        return PrecedingChanges(self.view, self.changes)

    @cached_property
    def doctor(self) -> "Doctor":
        """Diagnoses the health of the gossip pool."""
        from svcmesh.diagnostics.doctor import Doctor

        return Doctor(self.lan.pool, gossip_config(self.config), self._facts.agent_facts)

    @cached_property
    def findings(self) -> "Findings":
        """The list of current problems."""
        from svcmesh.diagnostics.findings import Findings

        return Findings(self.explainer, self.doctor.verdict, self._facts.gather)

    @property
    def config(self) -> AgentConfig:
        """The current configuration. A reload replaces it."""
        return self._current.config

    def _failures(self) -> Mapping[str, str]:
        """Return the configured features that are currently failing, each with its error."""
        found = self.local.running.failures | self._watches.failures | log_failures()
        for integration in self._integrations:
            found |= integration.failures
        if self.coexistence is not None:
            found |= self.coexistence.failures
        if self._auto_encrypt is not None:
            found |= self._auto_encrypt.failures
        if self._data_dir.losses:
            found["data_dir"] = "; ".join(self._data_dir.losses)
        return found

    def record_denied_backup(self) -> None:
        """Record that ACLs denied a request of the snapshot agent."""
        self._denied_backups.record()

    def counters(self) -> Mapping[str, Mapping[str, int]]:
        """Return the counters of each subsystem since startup, grouped by subsystem."""
        return {
            "acl": {} if self.acl_resolver is None else self.acl_resolver.denial_log.counted,
            "catalog": self.catalog.replica.metrics,
            "client": {} if self.config.server else self.store.forwarder.counters,
            "dns": {} if self._dns is None else self._dns.counters(),
            "gossip": self.lan.pool.gossip.counters,
            "guest": {} if self.coexistence is None else self.coexistence.counters(),
            "gossip_wan": {} if self._wan_pool is None else self._wan_pool.counters(),
            "http": self._http.counters(),
            "raft": self.store.counters(),
            "rpc": self._calls.pool.counters + self._calls.server.counters,
            "wan_calls": self.remote.counters,
        }


def _wan(
    config: AgentConfig,
    disk: GroupCommitter,
    own: OwnState,
    lan: LanPool,
    catalog: Catalog,
    calls: RpcPool,
) -> "WanPool | WanDisabled | WanViaServers":
    """Create the agent's view of the WAN.

    A server is in the WAN pool unless `ports.serf_wan` is disabled. A client agent queries a
    server.
    """
    if not config.server:
        return WanViaServers(config.datacenter, lan, calls)
    # Imported lazily: only servers need it.
    from svcmesh.cluster.wan.wan import WanPool

    if config.ports.serf_wan < 0:
        return WanDisabled(config.datacenter, lan, catalog.view)
    return WanPool(config, disk, lan, catalog, own.wan)
