"""What a kind of health check has to have, and what its probes get and give."""

from typing import TYPE_CHECKING, ClassVar, NamedTuple, Protocol

from msgspec import Struct

from svcmesh.catalog.records import HealthStatus

if TYPE_CHECKING:
    from svcmesh.services.probes.dialing import Dialer

Texts = tuple[str, ...]
Header = tuple[tuple[str, Texts], ...]
"""Values by the name of their header."""


class ProbeResult(Struct, frozen=True):
    """How a probe ended. A shortened output says so itself."""

    status: HealthStatus
    output: str


class ProbeContext(NamedTuple):
    """What a probe works with."""

    dialer: "Dialer"
    output_bytes_max: int
    """Of the result: the end of a longer output is kept."""
    timeout_s: float
    """It is cancelled after that."""


class Probe(Protocol):
    """A kind: a frozen `Struct` whose fields are named as in definitions.

    They are texts, booleans, `Texts` or a `Header`. The first one asks for the kind; others without
    a default have to be given with it.
    """

    TYPE: ClassVar[str]
    """Its name in the API."""
    RUNS_COMMANDS: ClassVar[bool]
    """Whether it has to be allowed, as scripts have to."""

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Run once.

        Raises:
            ProbeError: It is critical, and why.
        """

    def timed_out(self, timeout_s: float) -> str:
        """The output when it takes too long; Consul's, where that has this kind."""
