"""A web service with a health endpoint that you can break. `start.py` runs it.

    python examples/demo_service.py ID ADDRESS PORT

`GET /health` returns 200. After `POST /break` it returns 503, until `POST /repair`.
"""

import sys
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from threading import Event

broken = Event()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if broken.is_set():
            self.respond(503, "is broken")
        else:
            self.respond(200, "is healthy" if self.path == "/health" else "says hello")

    def do_POST(self) -> None:
        if self.path == "/break":
            broken.set()
            self.respond(200, "is broken")
        elif self.path == "/repair":
            broken.clear()
            self.respond(200, "is healthy")
        else:
            self.respond(404, "accepts POST only for /break and /repair")

    def respond(self, status: int, text: str) -> None:
        body = f"{sys.argv[1]} {text}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingTCPServer):
    """Unlike `HTTPServer`, this does not look up its own name, which can be slow on macOS."""

    allow_reuse_address = daemon_threads = True


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    Server((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
