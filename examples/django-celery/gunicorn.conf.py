"""Settings for `gunicorn shop:application`.

A reload (SIGHUP) replaces all workers at once, so the master process holds the registration.
The site gets traffic once /health responds. After SIGTERM, it leaves traffic, serves for another
five seconds, and finishes its requests.
"""

import os
from contextlib import ExitStack
from typing import Any

from svcmesh.client import Client, Registration

PORT = int(os.environ.get("PORT", "8000"))

# The service is registered with the agent's address. Unless that is 127.0.0.1, as with
# `svcmesh agent -dev`, listen on it here and add it to ALLOWED_HOSTS.
bind = f"127.0.0.1:{PORT}"
workers = 2
threads = 8  # without threads, a worker that stops drops the requests in its queue
preload_app = True


def when_ready(server: Any) -> None:  # noqa: ANN401 -- gunicorn has no type information
    # A reload runs this file again, so keep the state on `server` and not in a global variable.
    server.svcmesh = ExitStack()
    client = server.svcmesh.enter_context(Client())
    check = {"HTTP": f"http://{bind}/health", "Interval": "2s"}
    shop = Registration("shop", port=PORT, checks=[check], drain_s=5)
    server.svcmesh.enter_context(client.register(shop, wait=False))


def on_exit(server: Any) -> None:  # noqa: ANN401
    server.svcmesh.close()
