"""An HTTP backend for HAProxy."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import ClassVar

ADDRESS = "127.0.43.2"


class Backend:
    """A web server that answers with its port."""

    def __init__(self) -> None:
        class Handler(BaseHTTPRequestHandler):
            protocol_version: ClassVar[str] = "HTTP/1.0"

            def do_GET(self) -> None:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(str(self.server.server_port).encode())

            def log_message(self, format: str, *args: object) -> None:
                """Suppress the access log."""

        self.server = ThreadingHTTPServer((ADDRESS, 0), Handler)
        self.port = self.server.server_port
        self._thread = Thread(target=self.server.serve_forever, args=(0.01,))
        self._thread.start()

    def close(self) -> None:
        self.server.shutdown()
        self._thread.join()
        self.server.server_close()
