"""A web service that registers through the Eureka API.

pip install py-eureka-client==0.13.2
python examples/eureka/shop.py      # run several; each uses a free port
"""

import asyncio
import contextlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from py_eureka_client.eureka_client import EurekaClient

HOST = "127.0.0.2"


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"open\n")


async def main() -> None:
    server = ThreadingHTTPServer((HOST, 0), Shop)
    Thread(target=server.serve_forever, daemon=True).start()
    client = EurekaClient(
        eureka_server=f"http://{HOST}:8761/eureka/",
        app_name="shop",
        instance_host=HOST,
        instance_ip=HOST,
        instance_port=server.server_port,
    )
    await client.start()
    print(f"shop is registered and listening on port {server.server_port}", flush=True)
    try:
        await asyncio.Event().wait()
    finally:
        await client.stop()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main())
