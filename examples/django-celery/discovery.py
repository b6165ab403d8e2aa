"""The client and picker that the Django site and the Celery tasks share.

Importing this module does not contact the agent. Each worker process connects on first use.
"""

import os
from urllib.request import urlopen

from svcmesh.client import Client, ClientConfig, Instance

ATTEMPTS = 3

# With the cache, a worker that starts while the agent is down still knows the instances.
# systemd sets this variable for a unit that has `CacheDirectory=`.
client = Client(config=ClientConfig(cache_dir=os.environ.get("CACHE_DIRECTORY", "svcmesh-cache")))
stock = client.picker("stock")


def read_stock() -> str:
    """Call the service `stock`, and retry on other instances. Retry only idempotent requests."""
    tried: list[Instance] = []
    while True:
        try:
            with stock.use(avoid=tried, failures=OSError) as instance:
                tried.append(instance)
                with urlopen(instance.url("/"), timeout=5) as response:
                    body: bytes = response.read()
                return body.decode()
        except OSError:
            # If no instance was tried, the error is a timeout of the agent.
            if not tried or len(tried) == ATTEMPTS:
                raise
