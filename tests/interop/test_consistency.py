"""Real agents: restarting without peers, and reading a catalog write back from another server."""

import signal
import socket
import urllib.error
from pathlib import Path

import pytest

from tests.interop.processes import LONG_TIMEOUTS, PATIENCE_S, Svcmesh, running, wait_until

pytestmark = pytest.mark.interop

ADDRESSES = ("127.0.93.2", "127.0.93.3", "127.0.93.4")
NOERROR, SERVFAIL, NXDOMAIN = 0, 2, 3


def status(agent: Svcmesh, path: str) -> int:
    try:
        agent.http(path)
    except urllib.error.HTTPError as error:
        error.close()
        return error.code
    return 200


def rcode(agent: Svcmesh, name: str) -> int:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(PATIENCE_S)
        sock.sendto(b"\0\1\0\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1", (agent.address, 8600))
        return sock.recv(512)[3] & 15


def test_restarted_agent_without_peers_reports_no_empty_result(tmp_path: Path) -> None:
    peer = Svcmesh("peer", ADDRESSES[0], tmp_path)
    agent = Svcmesh("agent", ADDRESSES[1], tmp_path, "-retry-join", peer.address)
    with running(peer, agent):
        agent.register(Name="web", Port=80)
        agent.wait_until_persisted("peer")
        agent.kill()
        peer.kill()
        agent.begin()
        agent.wait_until_up()
        wait_until(lambda: status(agent, "/v1/health/service/web") == 200, what="own instances")
        unknown = ("health/service/db", "catalog/node/peer", "catalog/node-services/peer?pretty")
        for path in (*unknown, "query", "query/db/execute"):
            assert status(agent, f"/v1/{path}") == 500, path
        assert rcode(agent, "web.service.consul") == NOERROR
        for name in ("db.service.consul", "peer.node.consul", "db.query.consul"):
            assert rcode(agent, name) == SERVFAIL, name
        assert "svcmesh force-leave" in str(agent.http("/v1/agent/doctor"))

        agent.http("/v1/agent/force-leave/peer", method="PUT")
        assert agent.http("/v1/health/service/db") == []
        assert rcode(agent, "db.service.consul") == NXDOMAIN


def test_catalog_writes_are_read_back_from_another_server(tmp_path: Path) -> None:
    flags = ("-server", "-bootstrap-expect", "3", "-retry-join", ADDRESSES[0])
    servers = [
        Svcmesh(f"s{n}", address, tmp_path, *flags, "-retry-interval=1s", program=LONG_TIMEOUTS)
        for n, address in enumerate(ADDRESSES)
    ]
    writer, reader, frozen = servers

    def write_and_read(name: str) -> None:
        # Larger than a datagram, so that the broadcast only announces it.
        service = {"Service": name, "Tags": [f"{n:080}" for n in range(20)]}
        node = {"Node": name, "Address": "10.0.0.1", "Service": service}
        writer.http("/v1/catalog/register", method="PUT", body=node)
        assert reader.http(f"/v1/catalog/service/{name}")
        query = {"Name": name, "Service": {"Service": name}}
        created = writer.http("/v1/query", method="POST", body=query)
        assert reader.http(f"/v1/query/{created['ID']}")
        writer.http("/v1/catalog/deregister", method="PUT", body={"Node": name})
        assert not reader.http(f"/v1/catalog/service/{name}")

    with running(*servers):
        wait_until(
            lambda: all(len(one.http("/v1/catalog/nodes")) == 3 for one in servers), what="nodes"
        )
        for number in range(20):
            write_and_read(f"db{number}")
        frozen.process.send_signal(signal.SIGSTOP)
        try:
            for number in range(20):
                write_and_read(f"cache{number}")
        finally:
            frozen.process.send_signal(signal.SIGCONT)
