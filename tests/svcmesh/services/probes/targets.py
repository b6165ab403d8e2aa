"""A table of health check targets on loopback, with the result that each must have.

`test_targets.py` runs the probes against it, and `tests/interop/test_check_targets.py` runs real
agents of svcmesh and Consul.
"""

import gzip
import socket
import ssl
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import h2.config
import h2.connection
import h2.events

from tests.svcmesh.net.tls.authorities import HOST_NAMES, Issuer

HOSTS = "".join(
    f"{line}\n"
    for line in (
        f"127.0.0.1 localhost app.test www.app.test other.test {' '.join(HOST_NAMES.values())}",
        "127.0.0.2 half-dead.test",
        "127.0.0.1 half-dead.test",
        "127.0.0.3 half-closed.test",
        "127.0.0.1 half-closed.test",
    )
)
"""The hosts file that the targets need."""

NODE = "node.test"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
Respond = Callable[[str, dict[str, str]], bytes]
"""Returns the response to a request line and headers with lowercase names."""


class Target(NamedTuple):
    name: str
    definition: dict[str, Any]
    passes: bool = True
    passes_in_consul: bool | None = None
    """The result in Consul 1.8.7, if it differs."""
    uses_agent_tls: bool = False
    """Whether the agent needs `enable_agent_tls_for_checks`."""
    output: str = ""
    """Text that the check's output must contain."""

    @property
    def exists_in_consul(self) -> bool:
        """Whether Consul 1.8.7 has this type of check."""
        return self.definition.keys().isdisjoint({"UDP", "H2PING", "tcp_use_tls"})


class Targets:
    """Starts the servers. `rows` is the table, and `environment` selects the trust store."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._stack, self._folder = stack, folder
        self._root = Issuer(folder, "root")
        self._issuing = Issuer(folder, "issuing", parent=Issuer(folder, "offline"))
        (folder / "certs").mkdir()
        self._unhashed = Issuer(folder / "certs", "unhashed")
        self._private = Issuer(folder, "private")
        self.ca_file, self.cert_file = self._private.file, self._private.issue(NODE)
        (folder / "trust.pem").write_text(self._root.pem + self._issuing.pem)
        self.hosts_file = folder / "hosts"
        self.hosts_file.write_text(HOSTS)
        self.environment = {
            "SSL_CERT_FILE": str(folder / "trust.pem"),
            "SSL_CERT_DIR": str(folder / "certs"),
        }
        groups = (self._addresses, self._requests, self._redirects, self._responses, self._tls)
        self.rows = [row for group in (*groups, self._grpc, self._commands) for row in group()]

    def _serve(self, handle: Callable[[socket.socket], None], tls: Any = None) -> int:
        listener = self._stack.enter_context(socket.create_server(("127.0.0.1", 0)))

        def serve(sock: socket.socket) -> None:
            with suppress(OSError), sock:
                sock.settimeout(60)
                with tls.wrap_socket(sock, server_side=True) if tls else sock as connection:
                    handle(connection)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    threading.Thread(target=serve, args=listener.accept()[:1], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        self._stack.callback(listener.shutdown, socket.SHUT_RDWR)
        return int(listener.getsockname()[1])

    def _http(self, respond: Respond = lambda *_: OK, tls: Any = None) -> int:
        def handle(sock: socket.socket) -> None:
            with sock.makefile("rb") as file:
                line, headers = file.readline().decode(), {}
                while (field := file.readline().decode()) != "\r\n":
                    if not field:
                        return  # The agent was killed before it had sent the whole request.
                    name, _, value = field.partition(":")
                    earlier = headers.get(name.lower())
                    headers[name.lower()] = (f"{earlier}," if earlier else "") + value.strip()
                file.read(int(headers.get("content-length", 0)))
            sock.sendall(respond(line, headers))

        return self._serve(handle, tls)

    def _requiring(self, wanted: dict[str, str | None], line: str = "") -> int:
        """Serve 200 only to requests with these headers. PORT stands for the server's port."""

        def respond(got: str, headers: dict[str, str]) -> bytes:
            seen = {
                name: value and value.replace(str(port), "PORT")
                for name, value in ((name, headers.get(name)) for name in wanted)
            }
            is_good = seen == wanted and got.startswith(line)
            return OK if is_good else f"HTTP/1.1 400 Bad\r\n\r\n{got}{headers}".encode()

        port = self._http(respond)
        return port

    def _redirecting(self, location: str, code: int = 302) -> int:
        return self._http(lambda *_: f"HTTP/1.1 {code} X\r\nLocation: {location}\r\n\r\n".encode())

    def _addresses(self) -> Iterator[Target]:
        http, grpc = self._http(), self._serve(grpc_server())
        for port in (http, grpc):
            # Linux drops the SYNs for a listener whose backlog is full.
            self._stack.enter_context(socket.create_server(("127.0.0.2", port), backlog=0))
            self._stack.enter_context(socket.create_connection(("127.0.0.2", port)))
        hosts = ("half-dead.test", "half-closed.test", "", "0.0.0.0", "[::]", "127.000.000.001")
        for host in (*hosts, "APP.test", "app.test."):
            yield Target(f"tcp to {host}", {"TCP": f"{host}:{http}"})
            yield Target(f"http to {host}", {"HTTP": f"http://{host}:{http}/"})
            # Consul's gRPC client waits longer for the first address than the check's timeout.
            in_consul = host != "half-dead.test"
            yield Target(f"grpc to {host}", {"GRPC": f"{host}:{grpc}"}, passes_in_consul=in_consul)
        udp = self._stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.bind(("127.0.0.1", 0))
        yield Target("udp", {"UDP": f"app.test.:{udp.getsockname()[1]}"})
        yield Target("udp refused", {"UDP": f"half-closed.test:{udp.getsockname()[1]}"}, False)
        yield Target("h2ping", {"H2PING": f"half-dead.test:{grpc}", "h2ping_use_tls": False})
        yield Target("closed port", {"TCP": f"127.0.0.3:{http}"}, False)

    def _requests(self) -> Iterator[Target]:
        rows: dict[str, tuple[dict[str, Any], dict[str, str | None]]] = {
            "defaults": (
                {},
                {
                    "host": "App.test:PORT",
                    "user-agent": "Consul Health Check",
                    "accept": "text/plain, text/*, */*",
                    "accept-encoding": "gzip",
                    "connection": "close",
                    "content-length": None,
                },
            ),
            **{m: ({"Method": m}, {"content-length": "0"}) for m in ("POST", "PUT", "PATCH")},
            "DELETE": ({"Method": "DELETE"}, {"content-length": None}),
            "HEAD": ({"Method": "HEAD"}, {"accept-encoding": None}),
            "range": ({"Header": {"Range": ["bytes=0-1"]}}, {"accept-encoding": None}),
            "wrong length": (
                {"Method": "POST", "Body": "{}", "Header": {"Content-Length": ["1"]}},
                {"content-length": "2"},
            ),
            "two hosts": ({"Header": {"Host": ["a", "b"]}}, {"host": "a"}),
            "empty values": (
                {"Header": {"Host": [""], "User-Agent": [""], "Accept": []}},
                {
                    "host": "App.test:PORT",
                    "user-agent": "Consul Health Check",
                    "accept": "text/plain, text/*, */*",
                },
            ),
        }
        for name, (more, wanted) in rows.items():
            url = f"http://App.test:{self._requiring(wanted)}/"
            yield Target(f"request with {name}", {"HTTP": url, **more}, True, name != "PATCH")
        port = self._requiring({"authorization": "Basic dTr/"}, "GET /a%20b? ")
        yield Target("request with escapes", {"HTTP": f"http://u:%FF@app.test:{port}/a b?#c"})

    def _redirects(self) -> Iterator[Target]:
        def row(name: str, location: str, header: dict[str, list[str]], **more: Any) -> Target:
            url = f"http://app.test:{self._redirecting(location)}/"
            return Target(f"redirect {name}", {"HTTP": url, "Header": header}, **more)

        host, secret = {"Host": ["virtual"]}, {"Authorization": ["s"]}
        port = self._requiring({"host": "other.test:PORT"})
        yield row("drops Host", f"http://other.test:{port}/", host)
        port = self._requiring({"host": "virtual"})
        yield row("needs Host", f"http://app.test:{port}/", host, passes_in_consul=False)
        for name, refusal in {
            "503": b"HTTP/1.1 503 No backend\r\n\r\n",
            "no response": b"",
            "a loop": b"HTTP/1.1 301 X\r\nLocation: /\r\n\r\n",
        }.items():
            port = self._http(lambda _, got, no=refusal: OK if got["host"] == "virtual" else no)
            url = f"http://app.test:{port}/"
            yield row(f"gets {name} without Host", url, host, passes_in_consul=False)
        port = self._requiring({"authorization": None})
        yield row("drops secrets", f"http://other.test:{port}/", secret)
        port = self._requiring({}, "GET /%E9 ")
        moved = b"HTTP/1.1 302 X\r\nLocation: http://app.test:%d/\xe9 \r\n\r\n" % port
        yield Target(
            "redirect in Latin-1", {"HTTP": f"http://app.test:{self._http(lambda *_: moved)}"}
        )

        def to_subdomain(_: str, headers: dict[str, str]) -> bytes:
            if not headers["host"].startswith("www."):
                return f"HTTP/1.1 301 X\r\nLocation: //www.{headers['host']}/\r\n\r\n".encode()
            has_referer = headers.get("referer") == f"http://{headers['host'][4:]}/"
            return OK if has_referer and "authorization" in headers else b"HTTP/1.1 401 No\r\n\r\n"

        url = f"http://app.test:{self._http(to_subdomain)}/"
        yield Target("redirect to a subdomain", {"HTTP": url, "Header": secret})
        for code, line, length in ((303, "GET", None), (307, "POST", "2")):
            port = self._requiring({"content-length": length}, line)
            url = f"http://app.test:{self._redirecting(f'http://app.test:{port}/', code)}/"
            yield Target(f"redirect {code}", {"HTTP": url, "Method": "POST", "Body": "{}"})
        yield row("loop", "/", {}, passes=False)

    def _responses(self) -> Iterator[Target]:
        start = b"HTTP/1.1 200 OK\r\n"
        for name, response in {
            "no reason": b"HTTP/1.0 200\n\nwell",
            "two spaces": b"HTTP/1.1  200 OK\r\n\r\nwell",
            "odd version": b"HTTP/1.2 200 OK\r\n\r\nwell",
            "early hints": b"HTTP/1.1 103 X\r\nContent-Length: 0\r\n\r\n" + start + b"\r\nwell",
            "two lengths": start + b"Content-Length: 4\r\n" * 2 + b"\r\nwell",
            "empty length": start + b"Content-Length:\r\n\r\nwell",
            "odd headers": start + b"A b : \x01\r\n: c\r\nD: e\r\n f\r\n\r\nwell",
            "long headers": start + b"A: " + b"b" * 400_000 + b"\r\n\r\nwell",
            "gzip": start + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b"well"),
        }.items():
            port = self._http(lambda *_, response=response: response)
            yield Target(
                f"response with {name}", {"HTTP": f"http://app.test:{port}"}, output="well"
            )

    def _tls(self) -> Iterator[Target]:
        def rows(name: str, host: str, tls: ssl.SSLContext, **more: Any) -> Iterator[Target]:
            yield Target(
                f"https {name}", {"HTTP": f"https://{host}:{self._http(tls=tls)}/"}, **more
            )

        def server(issuer: Issuer, *names: str, **options: Any) -> ssl.SSLContext:
            return issuer.server(*names or ("app.test",), **options)

        root, stranger = self._root, Issuer(self._folder, "stranger")
        yield from rows("issuing CA", "app.test", server(self._issuing))
        yield from rows("CA without a hashed name", "app.test", server(self._unhashed))
        yield from rows("unknown CA", "app.test", server(stranger), passes=False)
        yield from rows("expired", "app.test", server(root, days=-1), passes=False)
        yield from rows("wrong name", "other.test", server(root), passes=False)
        yield from rows("trailing dot", "app.test.", server(root))
        yield from rows("IP address", "127.0.0.1", server(root, "127.0.0.1"))
        yield from rows("deep wildcard", "www.app.test", server(root, "*.test"), passes=False)
        for pattern, host in HOST_NAMES.items():
            yield from rows(pattern, host, server(root, pattern))
        legacy = server(root, has_alternative_names=False)
        yield from rows("common name", "app.test", legacy, passes_in_consul=False)
        for version in ("TLSv1", "TLSv1_1", "TLSv1_2", "TLSv1_3"):
            tls = server(root)
            tls.set_ciphers("DEFAULT:@SECLEVEL=0")
            with warnings.catch_warnings(action="ignore"):
                tls.minimum_version = tls.maximum_version = ssl.TLSVersion[version]
            yield from rows(version, "app.test", tls)
        url = f"https://other.test:{self._http(tls=server(stranger))}/"
        yield Target("https unverified", {"HTTP": url, "TLSSkipVerify": True})
        for name, issuer in (("issuing CA", self._issuing), ("unknown CA", stranger)):
            tls = server(issuer)
            tls.set_alpn_protocols(["h2"])
            check = {"GRPC": f"app.test:{self._serve(grpc_server(), tls)}", "grpc_use_tls": True}
            yield Target(f"grpc {name}", check, issuer is not stranger)
            address = check["GRPC"]
            yield Target(f"h2ping {name}", {"H2PING": address}, issuer is not stranger)
            yield Target(
                f"tcp {name}", {"TCP": address, "tcp_use_tls": True}, issuer is not stranger
            )
        port = self._serve(grpc_server(), server(self._issuing))
        yield Target("h2ping without ALPN", {"H2PING": f"app.test:{port}"})
        yield from rows("private CA", "app.test", server(self._private), passes=False)
        mutual = server(self._private, "app.test", NODE)
        mutual.verify_mode = ssl.CERT_REQUIRED
        mutual.load_verify_locations(self.ca_file)
        yield from rows("client certificate", "app.test", mutual, uses_agent_tls=True)
        yield from rows("node name", "app.test", server(self._private, NODE), uses_agent_tls=True)
        wrong = server(self._private, "other.test")
        yield from rows("neither name", "app.test", wrong, passes=False, uses_agent_tls=True)

    def _grpc(self) -> Iterator[Target]:
        for name, handle in {
            "graceful GOAWAY": grpc_server(goaway(2**31 - 1) + goaway(1)),
            "binary metadata": grpc_server(metadata=[(b"x-name", b"\xe9 ")]),
        }.items():
            yield Target(f"grpc {name}", {"GRPC": f"app.test:{self._serve(handle)}"})
        once, serving = iter([grpc_server(goaway(0))]), grpc_server()
        port = self._serve(lambda sock: next(once, serving)(sock))
        yield Target("grpc refused once", {"GRPC": f"app.test:{port}"})
        draining = self._serve(grpc_server(goaway(0)))
        yield Target("grpc refused by GOAWAY", {"GRPC": f"app.test:{draining}"}, False)

    def _commands(self) -> Iterator[Target]:
        self.environment["app.mode"] = "on"
        yield Target("script environment", {"Args": ["printenv", "app.mode"]}, output="on")

        def docker(line: str, _: dict[str, str]) -> bytes:
            status = "201 Created" if "/containers/db/exec " in line else "200 OK"
            body = "well" if "/start " in line else '{"Id": "1", "ExitCode": 0}'
            return f"HTTP/1.0 {status}\r\nApi-Version: 1.41\r\n\r\n{body}".encode()

        self.environment["DOCKER_HOST"] = f"tcp://127.0.0.1:{self._http(docker)}"
        yield Target("docker", {"docker_container_id": "db", "Args": ["true"]}, output="well")


def goaway(last_stream: int) -> bytes:
    return b"\0\0\x08\x07\0\0\0\0\0" + last_stream.to_bytes(4) + bytes(4)


def grpc_server(
    before: bytes = b"", metadata: list[tuple[bytes, bytes]] | None = None
) -> Callable[[socket.socket], None]:
    """Return a handler that sends the frames `before`, then SERVING if the call has a deadline."""

    def handle(sock: socket.socket) -> None:
        config = h2.config.H2Configuration(
            client_side=False, validate_inbound_headers=False, normalize_outbound_headers=False
        )
        connection, status = h2.connection.H2Connection(config), "3"
        connection.initiate_connection()
        sock.sendall(connection.data_to_send())
        while data := sock.recv(65536):
            for event in connection.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    status = "0" if b"grpc-timeout" in dict(event.headers) else "3"
                elif isinstance(event, h2.events.StreamEnded):
                    sock.sendall(connection.data_to_send() + before)
                    headers = [(b":status", b"200"), (b"content-type", b"application/grpc")]
                    connection.send_headers(1, headers + (metadata or []))
                    connection.send_data(1, b"\0\0\0\0\2\x08\1")
                    connection.send_headers(1, [("grpc-status", status)], end_stream=True)
            sock.sendall(connection.data_to_send())

    return handle


@contextmanager
def running_targets(folder: Path) -> Iterator[Targets]:
    with ExitStack() as stack:
        yield Targets(folder, stack)
