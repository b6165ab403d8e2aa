"""Every TCP connection of an agent has `TCP_NODELAY`, so that no response waits for an ACK."""

import json
import socket

import psutil

from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.kept_sockets import KEPT_SOCKETS
from svcmesh.net.http.listeners import TcpAddress, listen_early, listener_names
from svcmesh.net.http.settings import UnixSocketSettings
from svcmesh.net.rpc.pool import _connect_socket
from svcmesh.store.server.status import fetch_status
from tests.support.builders import new_rpc_pool
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until
from tests.svcmesh.net.tls.certificates import make_certificate

RPC, HTTP = 8300, 8500


def own_sockets(status):
    process = psutil.Process()
    find = process.net_connections if psutil.version_info >= (6,) else process.connections
    return [one for one in find("tcp4") if one.status == status]


def ends_without_delay():
    """Return the local and remote address of this process's connections that have the option."""
    found = set()
    for one in own_sockets(psutil.CONN_ESTABLISHED):
        with socket.fromfd(one.fd, one.family, one.type) as sock:
            if sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY):
                found.add((one.laddr, one.raddr))
    return found


async def wait_until_accepted_without_delay(client):
    await until(lambda: (client.getpeername(), client.getsockname()) in ends_without_delay())


async def test_accepted_queued_and_dialed_connections_have_no_delay(tmp_path):
    make_certificate(tmp_path, "agent")
    tls = {"cert_file": f"{tmp_path}/agent.pem", "key_file": f"{tmp_path}/agent.key"}
    ports = {"https": 8501, "grpc": 8502, "eureka": 8761}
    (file := tmp_path / "agent.json").write_text(json.dumps({"ports": ports, **tls}))
    flags = {"dev": True, "node": "n1", "bind": OWN_ADDRESS, "client": OWN_ADDRESS}
    agent, pool = Agent(load_config(flags, [file]), DataDir(None)), new_rpc_pool()
    # The HTTP socket is open before the agent starts, as it is during a restart.
    kept = [TcpAddress(OWN_ADDRESS, HTTP)]
    KEPT_SOCKETS.keep_only(listener_names(kept, UnixSocketSettings()))
    try:
        listen_early(kept)
        with socket.create_connection((OWN_ADDRESS, HTTP)) as queued:
            await agent.start()
            await wait_until_accepted_without_delay(queued)

        listening = [one.laddr for one in own_sockets(psutil.CONN_LISTEN)]
        own_ports = {port for host, port in listening if host == OWN_ADDRESS}
        assert own_ports >= {RPC, 8301, 8302, HTTP, 8600, *ports.values()}
        for port in own_ports - {RPC}:
            with socket.create_connection((OWN_ADDRESS, port)) as client:
                await wait_until_accepted_without_delay(client)

        await fetch_status(pool, (OWN_ADDRESS, RPC))
        local, remote = zip(*ends_without_delay(), strict=True)
        assert (OWN_ADDRESS, RPC) in local
        assert (OWN_ADDRESS, RPC) in remote
        # Enrollments and calls to other datacenters create their own sockets.
        with await _connect_socket((OWN_ADDRESS, RPC)) as dialed:
            assert dialed.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    finally:
        await pool.close()
        await agent.close()
        KEPT_SOCKETS.release()
