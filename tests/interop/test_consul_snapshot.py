"""The manual's migration with a snapshot, from real Consul into a cluster from `svcmesh init`."""

import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.interop.consul_agent import CONSUL, dev_server_command
from tests.interop.init_cluster import (
    Cluster,
    Host,
    cluster,  # noqa: F401 -- a fixture
)
from tests.interop.manual import PAGES, quoted
from tests.interop.processes import Child, killed_on_exit, require_program, wait_until
from tests.interop.transcript import Step, Terminal, steps

pytestmark = pytest.mark.interop

CONSUL_ADDRESS = "127.0.0.9"
CONSUL_TOKEN = "6f1c0f6e-52b1-4c0b-9d4e-0a3f5c7e9b21"
ACLS = f"""-hcl=primary_datacenter = "dc1"
acl {{ enabled = true default_policy = "deny" tokens {{ master = "{CONSUL_TOKEN}" }} }}"""
SECRET = re.compile(r"SecretID: +(\S+)")


def hold_lock(consul: Host, *, has_acls: bool) -> str:
    """Let a session of the Consul node w1 lock the key `leader`, and return the session's ID."""
    wait_until(lambda: consul.http("health/node/w1"), what="Consul has registered its node")
    if has_acls:
        consul.http("acl/token", {"NodeIdentities": [{"NodeName": "w1", "Datacenter": "dc1"}]})
    session = consul.http("session/create", {})["ID"]
    assert consul.http(f"kv/leader?acquire={session}", "w1")
    return session


def follow_commands(terminal: Terminal, server: Host, *, has_acls: bool) -> None:
    """Run the section's commands with this test's paths, addresses and secrets."""
    save = f"{CONSUL} snapshot save -http-addr={CONSUL_ADDRESS}:8500"
    names = {"/etc/svcmesh.d": str(server.etc), "consul snapshot save": save}
    alternative = "svcmesh acl bootstrap" if has_acls else "echo"
    for step in steps(PAGES["migration.md"], "Migrate with a snapshot"):
        command = step.command
        if command.startswith(alternative):
            continue
        if command.startswith("echo"):  # The text before the command says to do this.
            terminal.run(f"export CONSUL_HTTP_TOKEN={CONSUL_TOKEN}")
        for documented, actual in names.items():
            command = command.replace(documented, actual)
        output = terminal.follow(Step(command, SECRET.sub("SecretID: ...", step.output)))
        names |= zip(SECRET.findall(step.output), SECRET.findall(output), strict=False)


def join(terminal: Terminal, client: Host, *, has_acls: bool) -> None:
    _, output = terminal.run(quoted("migration.md", "svcmesh join-token create -role=client"))
    token = re.search(r"svcmesh1\.\S+", output)[0]
    if has_acls:
        refusal = client.try_init(token, "-join=127.0.0.1").stderr
        terminal.follow(Step(re.search(r"svcmesh acl token delete \S+", refusal)[0], "..."))
    client.init(token, "-join=127.0.0.1")
    client.start()


@pytest.mark.parametrize("has_acls", [True, False])
def test_documented_steps_leave_a_client_with_lookups_and_its_lock(
    cluster: Cluster,  # noqa: F811
    tmp_path: Path,
    has_acls: bool,
) -> None:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    dig = [require_program("dig"), "@127.0.0.2", "-p", "8600", "+short", "web.service.consul"]
    command = dev_server_command("w1", CONSUL_ADDRESS) + [ACLS] * has_acls
    cluster.management = CONSUL_TOKEN
    with closing(Terminal(tmp_path)) as terminal:
        with killed_on_exit(Child(command, tmp_path / "consul.log")):
            session = hold_lock(Host(cluster, "w1", CONSUL_ADDRESS), has_acls=has_acls)
            server = cluster.first_server()
            if has_acls:
                terminal.run(f"export CONSUL_HTTP_TOKEN={CONSUL_TOKEN}")
            follow_commands(terminal, server, has_acls=has_acls)
        cluster.management = (server.etc / "private/management.token").read_text().strip()
        # The new agent token must outlast a restart, although svcmesh.hcl has the old one.
        server.agent.terminate()
        server.start()
        server.wait_for_write()
        client = Host(cluster, "w1", "127.0.0.2")
        join(terminal, client, has_acls=has_acls)

    client.wait_for_write()
    server.http("agent/service/register", {"Name": "web", "Port": 80})
    wait_until(lambda: subprocess.check_output(dig) == b"127.0.0.1\n", what=client.agent.output)
    assert client.http("kv/leader")[0]["Session"] == session
    assert "token" not in server.cli("doctor")
