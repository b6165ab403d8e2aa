"""The client and picker that the Django site and the Celery tasks share.

Importing this module does not contact the agent. Each worker process connects on first use.
"""

from urllib.request import urlopen

from svcmesh.client import Client

client = Client()
stock = client.picker("stock")


def read_stock() -> str:
    """Call an instance of the service `stock`, and avoid it for a while if that fails."""
    with stock.use(failures=OSError) as instance, urlopen(instance.url("/"), timeout=5) as response:
        body: bytes = response.read()
    return body.decode()
