"""The `Probe` interface that each check type implements, with its input and result types."""

from typing import TYPE_CHECKING, ClassVar, NamedTuple, Protocol

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus

if TYPE_CHECKING:
    from svcmesh.services.probes.dialing import Dialer

Texts = tuple[str, ...]
Header = tuple[tuple[str, Texts], ...]
"""HTTP headers as pairs of a name and its values."""


class ProbeResult(Struct, frozen=True):
    """The status and output of one run of a health check."""

    status: HealthStatus
    output: str


class ProbeContext(NamedTuple):
    """The dialer and limits for one probe run."""

    dialer: Dialer
    output_bytes_max: int
    """Limit on the output. Longer output is truncated from the start."""
    timeout_s: float
    """The probe is canceled after this long."""
    partial_output: bytearray
    """Empty at first. A probe can collect its output here, so that a timeout does not lose it."""
    decides_tag: bool = False
    """Whether the result decides a tag, so that only the instance's own response may count."""


class Probe(Protocol):
    """A check type: a frozen `Struct` whose encoded field names match the check definition.

    Fields are strings, booleans, tuples of integers, `Texts` or a `Header`. Setting the first field
    selects the check type. Other fields without a default are then required.
    """

    TYPE: ClassVar[str]
    """The check type as the API reports it."""
    RUNS_COMMANDS: ClassVar[bool]
    """Whether the check runs a command, which requires script checks to be enabled."""

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Run the check once and return its result.

        Raises:
            ProbeError: The check is critical. The message becomes its output.
        """

    def problem(self) -> str:
        """Return why the check can never pass, naming the field, or "" if it might. No I/O."""

    def timed_out(self, timeout_s: float) -> str:
        """Return the check's output for a timeout, in Consul's wording where possible."""
