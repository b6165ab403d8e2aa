"""Counts what a schedule costs: the RPCs that servers receive, the data sent and the lines logged.

The counters wrap functions instead of reading metrics, so that they mean the same in every version.
"""

from contextlib import contextmanager
from unittest.mock import patch

from svcmesh.net.rpc.serving import ServedCalls
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.kernel.sockets import TcpSocket, UdpSocket

COSTS = ("requests", "bytes", "lines")


@contextmanager
def counting_costs(cluster):
    """Yield a dictionary of `COSTS`, which is kept up to date until the block ends."""
    costs = dict.fromkeys(COSTS, 0)

    def count_request(*_):
        costs["requests"] += scheduler.process.host.is_server

    def count_data(socket, data, address=None):
        address = address or socket.remote
        if address and not socket.host.has_address(address[0]):
            costs["bytes"] += len(data)

    def count_line(_):
        costs["lines"] += scheduler.process is not None  # The steps are logged outside of agents.

    with (
        _observing(ServedCalls, "serve", count_request),
        _observing(TcpSocket, "send", count_data),
        _observing(UdpSocket, "sendto", count_data),
        _observing(cluster.log, "emit", count_line),
    ):
        yield costs


def _observing(owner, name, observe):
    """Return a context in which `observe` gets the arguments of each call of a method."""
    method = getattr(owner, name)

    def observed(*args):
        observe(*args)
        return method(*args)

    return patch.object(owner, name, observed)
