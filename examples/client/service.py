"""A small web service that registers with the local agent and deregisters on exit.

    python examples/client/service.py            # run several; each uses a free port
    python examples/client/service.py --fail     # respond to every request with 503

Ctrl-C stops and deregisters the instance. After kill -9, its check turns critical within 10 s.
"""

import argparse
import signal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from svcmesh.client import Client, Registration


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agent", help="address of the agent's HTTP API; default 127.0.0.1:8500")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--fail", action="store_true")
    options = parser.parse_args()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(503 if options.fail else 200)
            self.end_headers()
            self.wfile.write(f"hello from port {server.server_port}\n".encode())

        def log_message(self, format: str, *args: object) -> None:
            """Suppress the access log."""

    server = ThreadingHTTPServer((options.host, 0), Handler)
    registration = Registration(
        "hello", port=server.server_port, address=options.host, tags=("example",), ttl_s=10.0
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Client(options.agent) as client, client.register(registration):
        print(f"hello is registered and listening on port {server.server_port}", flush=True)
        try:
            server.serve_forever()
        except KeyboardInterrupt:
            print("deregistering")
        finally:
            server.server_close()


if __name__ == "__main__":
    main()
