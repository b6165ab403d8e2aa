"""The fields of an HTTP check's definition."""

from msgspec import Struct, field

from svcmesh.services.probes.kind import Header


class HttpOptions(Struct, frozen=True):
    """The request that an HTTP check sends, and the responses that it accepts."""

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
