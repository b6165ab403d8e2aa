"""Follows firewalls.md, with a namespace for each host."""

import subprocess
from base64 import b64encode
from contextlib import ExitStack

import pytest

from tests.interop.bad_network.network import Host, Network
from tests.interop.manual import block
from tests.interop.processes import Svcmesh, killed_on_exit, require_program, wait_until
from tests.interop.sandbox import FOLDER, sandboxed

pytestmark = pytest.mark.interop

SERVERS = [Host(f"server-{n}", 1, n) for n in (1, 2, 3)]
CLIENTS = [Host(f"client-{n}", 1, 10 + n) for n in (1, 2, 3)]


def start(host: Host) -> Svcmesh:
    flags = [f"-encrypt={b64encode(b'k' * 32).decode()}", "-retry-interval=1s"]
    flags += [f"-retry-join={server.address}" for server in SERVERS]
    if host in SERVERS:
        flags += ["-server", "-bootstrap-expect=3"]
    with host.entered():
        return Svcmesh(host.name, host.address, FOLDER, *flags)


def dig(host: Host) -> list[str]:
    command = [require_program("dig"), f"@{host.address}", "-p8600", "+short", "web.service.consul"]
    with host.entered():
        return sorted(subprocess.run(command, capture_output=True, text=True).stdout.split())


@sandboxed
def test_clients_that_reach_only_the_servers_find_each_others_services() -> None:
    Network(SERVERS + CLIENTS)
    rules = block("firewalls.md", "define servers").replace("10.0.0.", "10.1.0.")
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
    with ExitStack() as stack:
        agents = []
        for host in SERVERS + CLIENTS:
            agents.append(start(host))
            stack.enter_context(killed_on_exit(agents[-1]))
        for agent in agents[3:]:
            agent.wait_until_up()
            agent.register(Name="web", Port=80)
        expected = [client.address for client in CLIENTS]
        wait_until(lambda: all(dig(one) == expected for one in CLIENTS), what="all instances")

        def has_note() -> bool:
            notes = agents[3].http("/v1/agent/doctor")["Notes"]
            return notes == [" ".join(block("firewalls.md", "These clients").split())]

        wait_until(has_note, what="the note of doctor", every_s=1)
        assert not [agent.name for agent in agents if "member failed" in agent.output()]
