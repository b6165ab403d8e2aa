"""Settings for `gunicorn app:app`.

A reload (SIGHUP) replaces all workers at once, so the master process also holds the registration.
"""

from contextlib import ExitStack
from typing import Any

from registration import shop_registration

from svcmesh.client import Client

bind = f"127.0.0.1:{shop_registration().port}"
workers = 4
worker_class = "asgi"


def when_ready(server: Any) -> None:  # noqa: ANN401 -- gunicorn has no type information
    # A reload runs this file again, so keep the state on `server` and not in a global variable.
    server.svcmesh = ExitStack()
    client = server.svcmesh.enter_context(Client())
    server.svcmesh.enter_context(client.register(shop_registration(), wait=False))


def on_exit(server: Any) -> None:  # noqa: ANN401
    server.svcmesh.close()
