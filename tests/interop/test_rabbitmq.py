"""RabbitMQ 4 forms one cluster with its Consul plugin.

A broker founds a cluster if its instance has the lowest `CreateIndex`, and else joins that one.
"""

import os
import re
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.interop.processes import (
    Child,
    Svcmesh,
    free_port,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

NET = "127.0.96"
COOKIE = "TESTCOOKIE"
ERLANG_FLAGS = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none"
"""Erlang would otherwise keep every core busy."""


class Erlang:
    """The installation of RabbitMQ, with a private port mapper on the loopback interface."""

    def __init__(self, folder: Path) -> None:
        # The program on the PATH is a wrapper that writes to the installation.
        self.sbin = Path(require_program("rabbitmq-server")).resolve().parent
        self.bin, port = self.sbin.parents[2] / "bin", str(free_port())
        self.mapper = Child(
            [str(self.bin / "epmd"), "-address", "127.0.0.1", "-port", port], folder / "epmd.log"
        )
        self.environment = {
            "PATH": f"{self.bin}:{os.environ['PATH']}",
            "HOME": str(folder),
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": port,
            "ERL_FLAGS": f"{ERLANG_FLAGS} -kernel inet_dist_use_interface {{127,0,0,1}}",
        }
        (folder / ".erlang.cookie").write_text(COOKIE)
        (folder / ".erlang.cookie").chmod(0o400)

    def members(self, broker: Broker) -> list[str]:
        """Return the names of the brokers in the cluster of `broker`."""
        code = f"io:write(rpc:call('{broker.name}', rabbit_nodes, list_members, [])), halt()."
        command = [self.bin / "erl", "-noshell", "-hidden", "-name", "ask@127.0.0.1", "-eval", code]
        output = subprocess.check_output(command, env=self.environment, text=True, timeout=60)
        return sorted(re.findall(r"'(.+?)'", output))


class Broker:
    def __init__(self, erlang: Erlang, agent: Svcmesh, folder: Path) -> None:
        self.name, home = f"{agent.name}@127.0.0.1", folder / f"broker-{agent.name}"
        home.mkdir()
        (home / "plugins").write_text("[rabbitmq_peer_discovery_consul].\n")
        (home / "rabbitmq.conf").write_text(
            "cluster_formation.peer_discovery_backend = consul\n"
            f"cluster_formation.consul.host = {agent.address}\n"
            f"cluster_formation.consul.svc_addr = {agent.address}\n"
            "cluster_formation.consul.use_longname = true\n"
            "distribution.listener.interface = 127.0.0.1\n"
            "listeners.tcp = none\n"
            "log.console = true\n"
            "log.file = false\n"
        )
        settings = {
            "NODENAME": self.name,
            "USE_LONGNAME": "true",
            "DIST_PORT": free_port(),
            "CONFIG_FILE": home / "rabbitmq.conf",
            "CONF_ENV_FILE": home / "none",
            "ENABLED_PLUGINS_FILE": home / "plugins",
            "MNESIA_BASE": home / "data",
            "LOG_BASE": home,
        }
        own = {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}
        self.log = home / "output.log"
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                [erlang.sbin / "rabbitmq-server"],
                env=erlang.environment | own,
                cwd=home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def has_started(self) -> bool:
        output = self.log.read_text(errors="replace")
        assert self._process.poll() is None, output
        return "Server startup complete" in output

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


def test_three_brokers_that_start_at_once_form_one_cluster(tmp_path: Path) -> None:
    erlang = Erlang(tmp_path)
    with ExitStack() as stack:
        stack.enter_context(killed_on_exit(erlang.mapper))
        server = Svcmesh("s1", f"{NET}.1", tmp_path, "-server", "-bootstrap-expect=1")
        agents = [
            Svcmesh(f"mq{n}", f"{NET}.1{n}", tmp_path, "-retry-join", server.address)
            for n in (1, 2, 3)
        ]
        stack.enter_context(running(server, *agents))
        wait_until(
            lambda: all(
                len(one.statuses()) == 4 and one.http("/v1/status/leader") for one in agents
            ),
            what="every agent knows the leader",
        )

        brokers = []
        for agent in agents:
            brokers.append(Broker(erlang, agent, tmp_path))
            stack.callback(brokers[-1].kill)
        wait_until(
            lambda: all(broker.has_started() for broker in brokers),
            what=lambda: "the brokers start\n" + "\n".join(b.log.read_text() for b in brokers),
            within_s=240,
        )

        names = [broker.name for broker in brokers]
        assert [erlang.members(broker) for broker in brokers] == [names] * 3
        # RabbitMQ often gets this right by chance, so also check what it relies on.
        lists = [agent.http("/v1/catalog/service/rabbitmq?consistent") for agent in agents]
        numbers = [{one["Node"]: one["CreateIndex"] for one in listed} for listed in lists]
        assert numbers == [numbers[0]] * 3
        assert len(set(numbers[0].values())) == 3
