"""HTTP checks."""

from typing import ClassVar

from msgspec import Struct, field

from svcmesh.lib.redaction import redact_url
from svcmesh.services.probes.kind import Header, ProbeContext, ProbeResult


class HttpProbe(Struct, frozen=True):
    """An HTTP check. Status 2xx is passing, 429 is warning, and anything else is critical."""

    TYPE: ClassVar = "http"
    RUNS_COMMANDS: ClassVar = False

    url: str = field(name="HTTP")
    method: str = field(default="GET", name="Method")
    header: Header = field(default=(), name="Header")
    body: str = field(default="", name="Body")
    tls_server_name: str = field(default="", name="TLSServerName")
    """If empty, the host of the URL is used."""
    tls_skip_verify: bool = field(default=False, name="TLSSkipVerify")
    disables_redirects: bool = field(default=False, name="DisableRedirects")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        from svcmesh.services.probes.http_exchange import HttpTarget, probe_http

        target = HttpTarget(
            self.url,
            self.method,
            self.header,
            self.body,
            self.tls_server_name,
            self.tls_skip_verify,
            self.disables_redirects,
        )
        return await probe_http(target, context)

    def timed_out(self, timeout_s: float) -> str:
        verb = self.method[:1].upper() + self.method[1:].lower()
        return (
            f'{verb} "{redact_url(self.url)}": context deadline exceeded '
            "(Client.Timeout exceeded while awaiting headers)"
        )
