"""What a health check is: how its state comes about, how often, and what its results mean."""

from typing import ClassVar, Final

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.formats import format_duration
from svcmesh.services.probes.kind import Probe

INTERVAL_S_MIN: Final = 1.0
"""As in Consul: a shorter interval is raised to it."""

DEREGISTER_S_MIN: Final = 60.0
"""As in Consul: a critical service is kept for at least so long."""

OUTPUT_BYTES_MAX: Final = 4096
"""Of a result's output, unless the agent or the check asks for less or more."""

SCRIPTS_DISABLED: Final = (
    "Scripts are disabled on this agent; to enable, configure 'enable_script_checks' or "
    "'enable_local_script_checks' to true"
)
"""Why a configured check that runs a command is refused, in Consul's words."""

PROBE_TIMEOUT_S: Final = 10.0
SCRIPT_TIMEOUT_S: Final = 30.0


class Ttl(Struct, frozen=True):
    """The service reports; without a report for `ttl_s` it is critical."""

    TYPE: ClassVar = "ttl"

    ttl_s: float


class Alias(Struct, frozen=True):
    """As healthy as a service or node is."""

    TYPE: ClassVar = "alias"

    service_id: str = ""
    """Empty: the node's checks alone."""
    node: str = ""
    """Empty: this agent's node."""


class Maintenance(Struct, frozen=True):
    """Critical for as long as it exists."""

    TYPE: ClassVar = "maintenance"

    ends_utc: float = 0.0
    """When it is taken away by itself, by the wall clock; 0: it is not."""


CheckSource = Probe | Ttl | Alias | Maintenance
"""Where the state of a check comes from. A `Probe` is run by us, in intervals."""


class CheckDefinition(Struct, frozen=True):
    """One health check of this agent's node or of one of its services, valid."""

    id: str
    name: str
    source: CheckSource
    notes: str = ""
    service_id: str = ""
    """Empty: a check of the node."""
    status: HealthStatus = HealthStatus.CRITICAL
    """Until the first result."""
    interval_s: float = 0.0
    """Between the starts of two runs; at least `INTERVAL_S_MIN` for a `Probe`, else unused."""
    retry_s: float = 0.0
    """Between the starts of two runs while it is critical; 0: `interval_s`."""
    timeout_s: float = 0.0
    """Of one run of a `Probe`."""
    success_before_passing: int = 0
    """Results in a row, passing or warning, before the first of them counts; 0 and 1: at once."""
    failures_before_warning: int = 0
    """Critical results in a row before the check warns; 0: as `failures_before_critical`."""
    failures_before_critical: int = 0
    """Critical results in a row before the check is critical; 0 and 1: at once."""
    deregister_after_s: float = 0.0
    """A service that is critical for so long is deregistered; 0: never."""
    output_bytes_max: int = 0
    """Of the output that is kept; 0: as the agent's setting says."""
    token: str = ""
    """A secret: who may write it in Consul's catalog."""

    @property
    def type(self) -> str:
        """The name of the kind of check in the API."""
        return self.source.TYPE

    @property
    def interval(self) -> str:
        """How often it is run, or has to be heard of; empty: neither."""
        if isinstance(self.source, Ttl):
            return format_duration(self.source.ttl_s)
        return "" if self.probe is None else format_duration(self.interval_s)

    @property
    def timeout(self) -> str:
        """How long one run may take; empty: it is not run."""
        return "" if self.probe is None else format_duration(self.timeout_s)

    @property
    def runs_commands(self) -> bool:
        """Whether it has to be allowed, as it runs commands."""
        return self.probe is not None and self.probe.RUNS_COMMANDS

    @property
    def probe(self) -> Probe | None:
        """What we run in intervals; None: the state comes from elsewhere."""
        source = self.source
        return None if isinstance(source, Ttl | Alias | Maintenance) else source
