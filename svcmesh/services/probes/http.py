"""HTTP checks."""

from typing import ClassVar

from svcmesh.lib.redaction import redact_url
from svcmesh.services.probes.addresses import address_problem
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.http_options import HttpOptions
from svcmesh.services.probes.kind import ProbeContext, ProbeResult


class HttpProbe(HttpOptions, frozen=True):
    """An HTTP check. Status 2xx is passing, 429 is warning, and anything else is critical."""

    TYPE: ClassVar = "http"
    RUNS_COMMANDS: ClassVar = False

    async def probe(self, context: ProbeContext) -> ProbeResult:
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
