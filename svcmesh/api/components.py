"""What the HTTP API works with: the parts of one agent, and requests that have them at hand."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from svcmesh.acl.reports import DenialReports
from svcmesh.acl.resolver import AclResolver
from svcmesh.api.extensions import SnapshotConverter, Upstream
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.view.change_log import ChangeLog
from svcmesh.catalog.view.coordinates import NodeCoordinates
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.lan.events import UserEvents
from svcmesh.cluster.lan.lan import LanPool
from svcmesh.cluster.remote_commands.delivery import Delivery
from svcmesh.cluster.wan.rpc import DatacenterRpc
from svcmesh.cluster.wan.wan import WanPool
from svcmesh.cluster.wan.wan_client import WanDisabled, WanViaServers
from svcmesh.config import AgentConfig
from svcmesh.config.reloading import Reload
from svcmesh.diagnostics.consistency import CatalogConsistency
from svcmesh.mesh.mesh import Mesh
from svcmesh.net.http import routing
from svcmesh.net.tls.contexts import CallInsight
from svcmesh.queries.prepared import PreparedQueries
from svcmesh.services.local import LocalState
from svcmesh.store.store import ConsistentStore
from svcmesh.telemetry.log_streams import LogStreams
from svcmesh.telemetry.metrics import Metrics

if TYPE_CHECKING:
    from svcmesh.diagnostics.doctor import Doctor
    from svcmesh.diagnostics.findings import Findings
    from svcmesh.diagnostics.instances import Explainer


class Reloads(Protocol):
    """Reading the configuration again."""

    async def reload(self) -> Reload:
        """Read the configuration's sources again and apply what can be applied.

        Raises:
            ConfigError: They are wrong. Nothing has changed.
        """

    def stats(self) -> Mapping[str, object]:
        """How often that was done, and what awaits a restart: the `config` group of `info`."""


class CopyStatus(Struct):
    """How far a leader has copied the access control of the primary data center."""

    index: int = 0
    """Of the other data center, when all was copied last."""
    succeeded_ns_utc: int = 0
    failed_ns_utc: int = 0
    failure: str = ""
    """Why nothing can be copied now; empty: it can, or that was tried once only."""
    failing_since_ns_utc: int = 0


class AgentComponents(Protocol):
    """One running agent: its parts, and what takes several of them."""

    version: str
    node_id: str
    """This node's UUID in lower case."""
    lan: LanPool
    catalog: Catalog
    readiness: Readiness
    """Whether the catalog is in sync; what it does not know is an error till then."""
    view: CatalogView
    coordinates: NodeCoordinates
    store: ConsistentStore
    queries: PreparedQueries
    remote: DatacenterRpc
    events: UserEvents
    wan: WanPool | WanViaServers | WanDisabled
    local: LocalState
    logs: LogStreams
    changes: ChangeLog
    consistency: CatalogConsistency
    errands: Delivery
    """For what only another agent can do."""
    calls: CallInsight
    metrics: Metrics
    mesh: Mesh
    """Certificates of services, and who may call whom."""
    upstream: Upstream | None
    """An external system that handles some requests instead of this agent, if there is one."""

    @property
    def convert_snapshot(self) -> SnapshotConverter: ...

    def record_denied_backup(self) -> None:
        """Record that ACLs denied a request of the snapshot agent."""

    @property
    def explainer(self) -> "Explainer": ...

    @property
    def findings(self) -> "Findings": ...

    @property
    def insight(self) -> "Doctor": ...

    denied: DenialReports | None
    """What would be refused, if access control is on."""

    copied_access: CopyStatus | None
    """On a server outside of the primary data center: how far that was copied."""
    judge: AclResolver | None
    """Who knows what tokens may do; None: there is no access control."""

    @property
    def reloading(self) -> Reloads: ...

    @property
    def config(self) -> AgentConfig:
        """What is in force; a reload replaces it."""

    def counters(self) -> Mapping[str, Mapping[str, int]]:
        """Totals since the start, drops by reason among them, by the groups that `info` shows."""

    async def leave(self) -> None:
        """Leave the cluster gracefully. Returns when that is done; the agent stops soon after."""


Call = routing.RequestContext[AgentComponents]
Handler = routing.Handler[AgentComponents]
