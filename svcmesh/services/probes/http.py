"""HTTP checks."""

from typing import ClassVar

from msgspec import Struct, field

from svcmesh.lib.redaction import redact_url
from svcmesh.services.probes.addresses import address_problem
from svcmesh.services.probes.errors import ProbeError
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
    passing_codes: tuple[int, ...] = field(default=(), name="PassingStatusCodes")
    """The status codes that pass. If empty, any 2xx code does."""

    async def probe(self, context: ProbeContext) -> ProbeResult:
        # That module imports this class for its annotations, so the two import each other.
        from svcmesh.services.probes.http_exchange import probe_http

        return await probe_http(self, context)

    def problem(self) -> str:
        from svcmesh.services.probes.http_request import build_request

        shown = f'HTTP "{redact_url(self.url)}"'
        if not self.url.lstrip(" ").lower().startswith(("http://", "https://")):
            return f"{shown}: expected a URL that starts with http:// or https://"
        try:
            request = build_request(self.method, self.url, self.header, len(self.body.encode()))
        except (ProbeError, UnicodeError) as error:
            return f"invalid HTTP request: {error}"
        return (reason := address_problem(request.address)) and f"{shown}: {reason}"

    def timed_out(self, timeout_s: float) -> str:
        verb = self.method.capitalize()
        return (
            f'{verb} "{redact_url(self.url)}": context deadline exceeded '
            "(Client.Timeout exceeded while awaiting headers)"
        )
