"""A reverse proxy in front of an agent that can delay responses, lose them, or require a login."""

import contextlib
import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, unquote

from tests.interop.processes import PATIENCE_S


class Delay:
    """Holds back the responses to requests whose first line contains `part`, until `release`."""

    def __init__(self, part, *, only_body):
        self.part, self.only_body = part, only_body
        self._reached, self._released = threading.Event(), threading.Event()

    def hold(self):
        self._reached.set()
        self._released.wait()

    def wait_until_reached(self):
        assert self._reached.wait(PATIENCE_S), f"no request contains {self.part}"

    def release(self):
        self._released.set()


class ReverseProxy(ThreadingHTTPServer):
    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = upstream
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.delays = []
        self.requires_login = False
        """Whether API requests are redirected to a login page."""
        self.cookie = None
        """If set, a request without this cookie is redirected to a URL that sets it, and back."""
        self.error_page = None
        """If set, API requests get this text with `error_status`. It is HTML if it has a tag."""
        self.error_status = 502
        self.error_prefix = "/v1/"
        """The start of the paths that get `error_page`."""
        self.loses_writes = False
        """Whether the response to a PUT request is replaced by a 504."""

    def delay(self, part, *, only_body=False):
        self.delays.append(Delay(part, only_body=only_body))
        return self.delays[-1]

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,)).start()
        return self

    def __exit__(self, *_):
        for delay in self.delays:
            delay.release()
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        proxy = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # The browser aborts requests, and a blocking query can outlive the agent.
        with contextlib.suppress(OSError, http.client.HTTPException):
            if self.path == "/login":
                self._respond(200, {"Content-Type": "text/html"}, b"<html>Log in</html>")
            elif proxy.requires_login and self.path.startswith("/v1/"):
                self._respond(303, {"Location": "/login"})
            elif proxy.error_page and self.path.startswith(proxy.error_prefix):
                kind = "text/html" if "<" in proxy.error_page else "text/plain"
                self._respond(proxy.error_status, {"Content-Type": kind}, proxy.error_page.encode())
            elif self.path.startswith("/renew?"):
                back = unquote(self.path.removeprefix("/renew?"))
                self._respond(303, {"Set-Cookie": f"{proxy.cookie}; Path=/", "Location": back})
            elif proxy.cookie and self.headers.get("Cookie") != proxy.cookie:
                self._respond(303, {"Location": f"/renew?{quote(self.path, safe='')}"})
            else:
                self._forward(body)

    do_PUT = do_POST = do_GET

    def _forward(self, body):
        with contextlib.closing(http.client.HTTPConnection(self.server.upstream, 8500)) as upstream:
            token = {"X-Consul-Token": self.headers.get("X-Consul-Token", "")}
            upstream.request(self.command, self.path, body or None, token)
            response = upstream.getresponse()
            content = response.read()
        del response.headers["Transfer-Encoding"]
        del response.headers["Date"]  # The page would set its clock by it, to the second only.
        if self.command == "PUT" and self.server.loses_writes:
            self._respond(504, {}, b"Gateway Timeout")
        else:
            self._respond(response.status, response.headers, content)

    def _respond(self, status, headers, body=b""):
        self._hold(only_body=False)
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[:1])
        self._hold(only_body=True)
        self.wfile.write(body[1:])

    def _hold(self, *, only_body):
        for delay in self.server.delays:
            if delay.only_body == only_body and delay.part in self.requestline:
                delay.hold()
