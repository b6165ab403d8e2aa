"""Requests, handshakes and checks that are given up leave no reference cycle in an agent.

An agent freezes long-lived objects, and a frozen cycle is never collected
(`svcmesh/lib/loop/gc_tuning.py`). Every cycle is therefore a memory leak under load.
"""

from contextlib import suppress

import pytest

from tests.simulation.kernel.sockets import TcpSocket
from tests.simulation.model.impatience import ImpatientClients
from tests.support.garbage import track_cycles

HTTPS, GRPC_TLS, RPC = 8501, 8503, 8300
HANDSHAKE_STARTS = (b"\x16\x03\x01", b"\x16\x03\x01\x00\x05hello")
"""One is incomplete, and one is invalid."""
HARMLESS = ("_get_class_mro_and_typevar_mappings", "arrange_problems", "DatacenterRpc._read()")
"""Functions with small cycles. Those of the first two are garbage as soon as they return."""
COUNT_MIN = 4
"""A rarer cycle is unlikely to coincide with a freeze."""


def start_handshakes(node):
    sockets = []
    for port in (HTTPS, GRPC_TLS, RPC):
        for content in HANDSHAKE_STARTS:
            sockets.append(sock := TcpSocket(host=node))
            with suppress(BlockingIOError):
                sock.connect((node.ip if port == RPC else "127.0.0.1", port))
            sock.send(content)
    return sockets


def checks_of(target):
    """Return checks that time out while the agent `target` hangs, and some that are refused."""
    probes = [
        {"http": f"http://{target.ip}:{RPC}"},
        {"http": f"https://{target.ip}:{RPC}"},
        {"http": f"http://{target.ip}:1"},
        {"grpc": f"{target.ip}:{RPC}"},
        {"h2ping": f"{target.ip}:{RPC}"},
        {"tcp": f"{target.ip}:{RPC}", "tcp_use_tls": True},
    ]
    timing = {"interval": "5s", "timeout": "1s"}
    return [{"name": f"check-{number}", **probe, **timing} for number, probe in enumerate(probes)]


@pytest.mark.long
@pytest.mark.slow
def test_impatient_clients_leave_no_reference_cycles(cluster):
    s1, s2, s3, c1, t1 = nodes = cluster.start("s1 s2 s3 c1 t1", secure=True)
    s2.settings["ports"] = {"https": HTTPS, "grpc_tls": GRPC_TLS}
    s2.restart()
    c1.settings["services"] = [{"name": "checked", "checks": checks_of(s3)}]
    c1.reload()
    clients = ImpatientClients(nodes)

    def run(duration_s):
        handshakes = start_handshakes(s2)
        for _ in cluster.during(duration_s, every_s=0.25):
            clients.poll()
        for sock in handshakes:
            sock.close()

    run(20)  # Importing a module leaves cycles, but only once.
    with track_cycles() as cycles:
        run(10)
        for hung in ([s3, t1], [s1, s3]):
            for node in hung:
                node.pause()
            run(25)
            for node in hung:
                node.resume()
        cluster.isolate(c1, t1)
        run(25)
        cluster.heal()
        run(15)
        counts = cycles()
    frequent = [f"{count} times: {names}" for names, count in counts.items() if count >= COUNT_MIN]
    found = [line for line in frequent if not any(name in line for name in HARMLESS)]
    assert not found, "\n".join(found)
