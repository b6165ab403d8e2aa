"""The agent's HTTP API, as a command needs it: one request, JSON in and out, errors in Go's words.

Kept apart from the client that applications import: this one is small and quick to start.
"""

import http.client
import json
import os
import shutil
import socket
import ssl  # http.client has imported it already
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from types import MappingProxyType
from typing import IO, Any, Final, TypeAlias
from urllib.parse import urlencode

from cli.errors import ApiError, CommandError
from cli.flags import HTTP_OPTIONS, Flag, FlagGroup
from cli.response_schemas import Shape, fits, shape_of
from svcmesh.lib.golang.formats import join_host_port, os_reason, parse_uint
from svcmesh.lib.golang.urls import escaped_query
from svcmesh.net.api_connection import (
    DEFAULT_ADDRESS,
    AccessError,
    ApiConnection,
    TlsFiles,
    Variables,
    agent_access,
)

Json: TypeAlias = Any  # an answer of the API, of the shape that its caller expects

TIMEOUT_S: Final = 60.0
"""For connecting, and between two pieces of an answer: joining and leaving take seconds."""

LONG_TIMEOUT_S: Final = 600.0
"""Where the agent works on something large before it answers."""

PIECE_BYTES: Final = 256 * 1024

SHOWN_BYTES: Final = 100
"""Of what somebody else has answered."""

INDEX_HEADER: Final = "X-Consul-Index"

NAMESPACED: Final = (
    "/v1/acl/", "/v1/agent/check", "/v1/agent/service", "/v1/catalog/node/", "/v1/catalog/service",
    "/v1/config", "/v1/discovery-chain/", "/v1/health/", "/v1/kv/", "/v1/session/",
)  # fmt: skip
"""Where Consul has namespaces: for anything else CONSUL_NAMESPACE means nothing."""

Parameters = Iterable[tuple[str, str]]


class RefusedError(ApiError):
    """The agent answers, but not with 200."""


class NotFoundError(RefusedError):
    """The agent answers that there is no such thing (404); `index` as for any answer."""

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text)
        self.index = index


class ForbiddenError(RefusedError):
    """The agent answers that the token does not allow this, or is none (403)."""


class NotBuiltError(RefusedError):
    """The agent answers that it does not do this (501), now or later."""


@dataclass(frozen=True, slots=True)
class IndexedAnswer:
    """An answer, and the index of what it shows."""

    value: Json
    index: int


class Stream:
    """An answer that goes on."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response
        # Without a second reference there is no way to a socket that somebody reads from.
        self._socket = socket.socket(fileno=os.dup(response.fileno()))

    def read(self, bytes_max: int) -> bytes:
        """What has come, at least one byte; none when the answer has ended or been aborted."""
        return self._response.read1(bytes_max)

    def abort(self) -> None:
        """End a `read` that waits in another thread, now or later. Called once."""
        with self._socket, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)


@contextmanager
def failing(what: str) -> Iterator[None]:
    """End the command when the agent refuses or is not there; `what` begins the text.

    Raises:
        CommandError: It has.
    """
    try:
        yield
    except ApiError as error:
        raise CommandError(f"{what}: {error}") from None


class Client:
    """Calls one agent, with `query` added to each question.

    Every request has a connection of its own, but within `one_connection`.
    """

    def __init__(
        self, access: ApiConnection, query: Parameters = (), *, namespace: str = ""
    ) -> None:
        """`namespace` is asked for where there are any."""
        self._access, self._query, self._namespace = access, query, namespace
        self._kept: http.client.HTTPConnection | None = None

    @contextmanager
    def one_connection(self) -> Iterator[None]:
        """Send what follows over one connection, request after request."""
        self._kept = self._connection(TIMEOUT_S)
        try:
            yield
        finally:
            self._kept.close()
            self._kept = None

    @property
    def host(self) -> str:
        """Where the agent is reached; ourselves if by a Unix socket."""
        return self._access.host or "127.0.0.1"

    @property
    def datacenter(self) -> str:
        """The one that is asked about; empty: the agent's."""
        return dict(self._query).get("dc", "")

    def get(self, path: str, query: Parameters = (), shape: Shape = None) -> Json:
        """GET a JSON answer; `shape` is its, where the path alone does not tell that.

        Raises:
            ApiError: No answer, or not 200.
        """
        return self.read(path, query, shape).value

    def read(
        self,
        path: str,
        query: Parameters = (),
        shape: Shape = None,
        *,
        timeout_s: float = TIMEOUT_S,
    ) -> IndexedAnswer:
        """GET a JSON answer with its index, as blocking queries need it; 0 when it has none.

        Raises:
            ApiError: No answer within `timeout_s`, or not 200.
        """
        with self._exchange("GET", path, query, None, timeout_s) as response:
            content = response.read()
            index = _index(response)
        return IndexedAnswer(self._read_untrusted("GET", path, content, shape), index)

    def download(self, path: str, to: IO[bytes]) -> int:
        """GET an answer into a file, of any size; its index.

        Raises:
            ApiError: No answer, not 200, or it ends too early.
        """
        with self._exchange("GET", path, (), None, LONG_TIMEOUT_S) as response:
            self._refuse_json("GET", path, response)
            shutil.copyfileobj(response, to, PIECE_BYTES)
            if response.length:
                raise ApiError("unexpected EOF")
            return _index(response)

    def upload(self, path: str, content: IO[bytes], query: Parameters = ()) -> str:
        """PUT a file of any size; the answer.

        Raises:
            ApiError: No answer, or not 200.
        """
        size = {"Content-Length": str(os.fstat(content.fileno()).st_size)}
        with self._exchange("PUT", path, query, content, LONG_TIMEOUT_S, size) as response:
            self._refuse_json("PUT", path, response)
            return response.read().decode("utf-8", "replace")

    def send(
        self,
        method: str,
        path: str,
        query: Parameters = (),
        body: Mapping[str, object] | str | bytes = "",
    ) -> Json:
        """Send a JSON body, a text or bytes; the answer as JSON, None when it is empty.

        Raises:
            ApiError: No answer, or not 200.
        """
        encoded = body if isinstance(body, str | bytes) else json.dumps(body)
        with self._exchange(method, path, query, encoded, TIMEOUT_S) as response:
            content = response.read()
        return self._read_untrusted(method, path, content)

    @contextmanager
    def stream(self, path: str, query: Parameters = (), *, timeout_s: float) -> Iterator["Stream"]:
        """GET an answer that goes on, to be read as it comes.

        Raises:
            ApiError: No answer, not 200, or nothing for `timeout_s`.
        """
        with self._exchange("GET", path, query, None, timeout_s) as response:
            self._refuse_json("GET", path, response)
            yield Stream(response)

    @contextmanager
    def _exchange(
        self,
        method: str,
        path: str,
        query: Parameters,
        body: str | bytes | IO[bytes] | None,
        timeout_s: float,
        more_headers: Mapping[str, str] = MappingProxyType({}),
    ) -> Iterator[http.client.HTTPResponse]:
        query = [*self._query, *query]
        if self._namespace and path.startswith(NAMESPACED):
            query.append(("ns", self._namespace))
        encoded = urlencode(sorted(query), errors="surrogateescape")
        target = f"{path}?{encoded}" if encoded else path
        connection = self._kept or self._connection(timeout_s)
        # Of a file: the agent writes it piece by piece, too.
        connection.blocksize = PIECE_BYTES
        is_whole = False
        try:
            try:
                # The agent may have ended a kept one with its last answer.
                if connection.sock is None:
                    connection.connect()
            except (OSError, ValueError) as error:  # of a -tls-server-name that is none
                raise self._failure(method, target, self._dial_failure(error)) from error
            try:
                own_headers = self._access.headers()
                response = self._ask(
                    connection, method, target, body, {**own_headers, **more_headers}
                )
                can_repeat = response.status == http.client.FORBIDDEN and not hasattr(body, "read")
                if can_repeat and (newer := self._access.headers()) != own_headers:
                    # The file has got another token while this one waited, and was revoked.
                    response.read()
                    response = self._ask(
                        connection, method, target, body, {**newer, **more_headers}
                    )
                if response.status != http.client.OK:
                    _refuse(response)
                yield response
                is_whole = response.isclosed()
            except (OSError, http.client.HTTPException) as error:
                why = str(error) or "EOF"
                is_secure, has_own = self._access.scheme == "https", self._access.tls.client_cert
                if isinstance(error, ConnectionError) and is_secure and not has_own:
                    # All that is seen of a refusal with TLS 1.3.
                    why += ": the agent may want a client certificate (-client-cert)"
                raise self._failure(method, target, why) from error
        finally:
            if connection is not self._kept or not is_whole:
                connection.close()

    def _ask(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        target: str,
        body: str | bytes | IO[bytes] | None,
        headers: dict[str, str],
    ) -> http.client.HTTPResponse:
        encoded = {name: text.encode(errors="surrogateescape") for name, text in headers.items()}
        # Names may be in it as they were given.
        url = escaped_query(f"{self._access.path}{target}")
        connection.request(method, url, body=body, headers=encoded)
        return connection.getresponse()

    def _connection(self, timeout_s: float) -> http.client.HTTPConnection:
        access = self._access
        if access.socket_path:
            return _UnixConnection(access.socket_path, timeout_s)
        if access.scheme == "http":
            return http.client.HTTPConnection(access.host, access.port, timeout=timeout_s)
        try:
            context = access.tls.context()
        except AccessError as error:
            raise CommandError(f"Error connecting to Consul agent: {error}") from None
        return _TlsConnection(access, context, timeout_s)

    def _read_untrusted(self, method: str, path: str, content: bytes, shape: Shape = None) -> Json:
        """The value of an answer in JSON; None when it is empty.

        Raises:
            ApiError: Somebody else has answered, and no agent.
        """
        shape = shape or shape_of(method, path)
        with suppress(ValueError, RecursionError):
            value = json.loads(content) if content.strip() else None
            if fits(value, shape):
                return value
        raise self._foreign(method, path, content)

    def _refuse_json(self, method: str, path: str, response: http.client.HTTPResponse) -> None:
        """Refuse what an agent answers otherwise: a snapshot, its log, or lines of text."""
        if response.headers.get_content_type() == "application/json":
            raise self._foreign(method, path, response.read(SHOWN_BYTES))

    def _foreign(self, method: str, path: str, content: bytes) -> ApiError:
        begin = content[:SHOWN_BYTES].decode(errors="replace").strip()
        return self._failure(method, path, f"this is no answer of an agent: {begin or 'nothing'}")

    def _failure(self, method: str, target: str, why: str) -> ApiError:
        return ApiError(f'{method.capitalize()} "{self._access.base_url}{target}": {why}')

    def _dial_failure(self, error: OSError | ValueError) -> str:
        access = self._access
        # A refused certificate is both.
        if not isinstance(error, OSError):
            return f"tls: {access.tls.server_name} is no name of a server"
        why = os_reason(error)
        if access.socket_path:
            return f"dial unix {access.socket_path}: connect: {why}"
        if isinstance(error, socket.gaierror):
            return f"dial tcp: lookup {access.host}: no such host"
        if access.scheme == "https" and (tls_failure := _tls_failure(error)):
            return tls_failure
        where = join_host_port(access.host, access.port)
        if isinstance(error, TimeoutError):
            return f"dial tcp {where}: i/o timeout"
        return f"dial tcp {where}: connect: {why}"


class _UnixConnection(http.client.HTTPConnection):
    """HTTP over a Unix socket."""

    def __init__(self, path: str, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path, self._timeout_s = path, timeout_s

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self._timeout_s)
        self.sock.connect(self._path)


class _TlsConnection(http.client.HTTPSConnection):
    """HTTPS, to a certificate that may have another name than the address."""

    def __init__(self, access: ApiConnection, context: ssl.SSLContext, timeout_s: float) -> None:
        super().__init__(access.host, access.port, timeout=timeout_s, context=context)
        self._server_name = access.tls.server_name or access.host
        self._tls = context

    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=self._server_name)


def _tls_failure(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"x509: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        if error.reason in {"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"}:
            return "http: server gave HTTP response to HTTPS client"
        return f"tls: {error.reason}"
    return ""


def _refuse(response: http.client.HTTPResponse) -> None:
    text = response.read().decode(errors="replace")
    why = f"Unexpected response code: {response.status} ({text})"
    if response.status == http.client.NOT_FOUND:
        raise NotFoundError(why, _index(response))
    if response.status == http.client.FORBIDDEN:
        raise ForbiddenError(why)
    if response.status == http.client.NOT_IMPLEMENTED:
        raise NotBuiltError(why)
    raise RefusedError(why)


def _index(response: http.client.HTTPResponse) -> int:
    text = response.headers.get(INDEX_HEADER, "")
    try:
        return parse_uint(text)
    except ValueError:
        return 0


def client_from_flags(flags: Mapping[str, object]) -> Client:
    """Make the client that `HTTP_FLAGS` or `READ_FLAGS` describe.

    Raises:
        CommandError: The address has no meaning, or a file cannot be read.
    """
    names = {"datacenter": "dc", "namespace": "ns"}
    query = [(short, str(flags[name])) for name, short in names.items() if flags.get(name)]
    if flags.get("stale"):
        query.append(("stale", ""))
    namespace = "" if flags.get("namespace") else Variables(os.environ).text("NAMESPACE")
    return Client(access_from_flags(flags), query, namespace=namespace)


def agent_itself(client: Client) -> Json:
    """Ask the agent about itself, before anything else is asked of it.

    Raises:
        CommandError: It does not answer.
    """
    with failing("Error querying Consul agent"):
        return client.get("/v1/agent/self")


def refuse_elsewhere(client: Client) -> None:
    """Refuse `-datacenter` for what an agent does on its own host, unless it is the agent's own.

    Raises:
        CommandError: It is another one, or the agent does not answer.
    """
    wanted = client.datacenter
    if wanted and wanted.lower() != agent_itself(client)["Config"]["Datacenter"].lower():
        raise CommandError(f"-datacenter={wanted}: ask an agent there, by -http-addr")


def access_from_flags(flags: Mapping[str, object]) -> ApiConnection:
    """Give the agent that `HTTP_FLAGS` describe.

    Raises:
        CommandError: The address has no meaning, or a file cannot be read.
    """

    def text(name: str) -> str:
        return str(flags.get(name) or "")

    tls = TlsFiles(
        ca_file=text("ca_file"),
        ca_path=text("ca_path"),
        client_cert=text("client_cert"),
        client_key=text("client_key"),
        server_name=text("tls_server_name"),
    )
    try:
        return agent_access(
            text("http_addr"), token=text("token"), token_file=text("token_file"), tls=tls
        )
    except AccessError as error:
        raise CommandError(f"Error connecting to Consul agent: {error}") from None


def _plain_access(flags: Mapping[str, object]) -> ApiConnection:
    """The same for those who ask by the library, which knows no namespaces."""
    if namespace := Variables(os.environ).text("NAMESPACE"):
        raise CommandError(f"CONSUL_NAMESPACE={namespace}: there are no namespaces")
    return access_from_flags(flags)


HTTP_FLAGS: Final = tuple(
    Flag(name, section=HTTP_OPTIONS, metavar=value, help=f"{text} Environment: CONSUL_{variable}.")
    for name, value, variable, text in (
        ("ca-file", "path", "CACERT", "Certificates to check the agent's with."),
        ("ca-path", "path", "CAPATH", "Folder of certificates to check the agent's with."),
        (
            "client-cert",
            "path",
            "CLIENT_CERT",
            "Our own certificate, for an agent that asks for one.",
        ),
        ("client-key", "path", "CLIENT_KEY", "Key of our own certificate."),
        (
            "tls-server-name",
            "name",
            "TLS_SERVER_NAME",
            "Name to expect in the agent's certificate.",
        ),
        ("token", "value", "HTTP_TOKEN", "Access token to send along."),
        ("token-file", "path", "HTTP_TOKEN_FILE", "File with the token; wins over -token."),
        (
            "http-addr",
            "address",
            "HTTP_ADDR; CONSUL_HTTP_SSL=true for https. All variables may also begin with "
            f"SVCMESH_, which wins. Default: {DEFAULT_ADDRESS}",
            "The agent's HTTP API: host:port, with http:// or https:// before it, or unix:///path.",
        ),
    )
)
READ_FLAGS: Final = (
    *HTTP_FLAGS,
    Flag(
        "datacenter",
        section=HTTP_OPTIONS,
        help="Data center to ask about. Default: the agent's own.",
    ),
    Flag(
        "namespace",
        section=HTTP_OPTIONS,
        help="Namespace to ask about. There are none, so agents refuse it. Environment: "
        "CONSUL_NAMESPACE, for what has namespaces in Consul.",
    ),
    Flag(
        "stale",
        kind="bool",
        section=HTTP_OPTIONS,
        help="Accept an answer that may be stale. Reads of the catalog are always local.",
    ),
)

CLIENT: Final[Any] = FlagGroup(HTTP_FLAGS, client_from_flags)
"""The default of a command's parameter that is to be a client."""
READER: Final[Any] = FlagGroup(READ_FLAGS, client_from_flags)
"""The same, where it can be said of whom to ask, and how."""
ACCESS: Final[Any] = FlagGroup(HTTP_FLAGS, _plain_access)
"""The default of a parameter that is to say how the agent is reached."""
