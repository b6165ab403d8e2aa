"""A small web service that registers with the local agent and deregisters on exit.

    python examples/client/service.py            # run several; each uses a free port
    python examples/client/service.py --fail     # respond to all but /health with 503

Ctrl-C stops and deregisters the instance. SIGTERM deregisters it, and stops it a second later.
After kill -9, its HTTP check fails within 2 s.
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
            self.send_response(503 if options.fail and self.path != "/health" else 200)
            self.end_headers()
            self.wfile.write(f"hello from port {server.server_port}\n".encode())

        def log_message(self, format: str, *args: object) -> None:
            """Suppress the access log."""

    server = ThreadingHTTPServer((options.host, 0), Handler)
    check = {"HTTP": f"http://{options.host}:{server.server_port}/health", "Interval": "2s"}
    registration = Registration(
        "hello",
        port=server.server_port,
        address=options.host,
        tags=("example",),
        checks=[check],
        drain_s=1,
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Client(options.agent) as client, client.register(registration, wait=False):
        print(f"hello is listening on port {server.server_port}", flush=True)
        try:
            server.serve_forever()
        except KeyboardInterrupt:
            print("deregistering")
        finally:
            server.server_close()


if __name__ == "__main__":
    main()
