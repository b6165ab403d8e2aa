"""Times the requests that servers confirm."""

from tests.simulation.ordering.traffic import is_confirmed

READ = "health/service/web?consistent"


def timed(cluster, node, method, path, body=None):
    """Return whether a request was confirmed, and how long it took in tenths of a second."""
    started_at, response = cluster.now, node.http(method, path, body)
    assert response.status == 200
    return is_confirmed(response), round(cluster.now - started_at, 1)
