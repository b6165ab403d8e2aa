"""Compares the states of health checks with those of a real Consul agent.

Each check is a script that connects to the test and reads its exit code. Runs of a check
do not overlap, so a new connection shows that the previous result has been applied.
"""

import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from time import monotonic
from typing import NamedTuple

import pytest

from tests.interop.consul_agent import CONSUL
from tests.interop.processes import (
    LONG_TIMEOUTS,
    PATIENCE_S,
    Child,
    Svcmesh,
    killed_on_exit,
    wait_until,
)

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(CONSUL is None, reason="consul is not installed"),
]

CODES = {"p": b"0\n", "w": b"1\n", "c": b"2\n"}
TWO_UP = {"SuccessBeforePassing": 2}
THREE_DOWN = {"FailuresBeforeCritical": 3}


class Row(NamedTuple):
    """A check, the steps that it goes through, and its status after each step.

    `p`, `w` and `c` are a passing, warning or critical probe or status. The step `R` registers the
    service again, and `|` restarts the agent. `consul` is given where Consul differs.
    """

    settings: dict[str, object]
    steps: str
    statuses: str
    consul: str = ""


SEQUENCES = [
    Row({}, "cpwcwp", "cpwcwp"),
    Row(TWO_UP, "cpcppcwp", "ccccpccp"),
    Row(TWO_UP, "cppwcww", "ccpwccw"),
    Row(THREE_DOWN, "ccpccpccc", "ccppppppc"),
    Row(THREE_DOWN, "wcccp", "wwwcp"),
    Row(TWO_UP | THREE_DOWN, "cppccpcccpc", "ccppppppccc"),
    Row({}, "pRcRp", "ppccp"),
    Row({"Status": "passing"}, "cRp", "ccp"),
    # Consul ignores all thresholds for the first probe after each registration.
    Row(TWO_UP, "pp", "cp", consul="pp"),
    Row(TWO_UP, "cRpp", "cccp", consul="ccpp"),
    Row(THREE_DOWN, "pRccc", "ppppc", consul="ppccc"),
    Row(THREE_DOWN, "pccRc", "ppppc"),
    Row(THREE_DOWN | {"Status": "passing"}, "ccc", "ppc", consul="ccc"),
]

# Consul restores no probe's result, and ignores all thresholds for the first probe.
RESTARTS = [
    Row({}, "c|cp", "cccp"),
    Row(TWO_UP, "c|pp", "cccp", consul="ccpp"),
    Row({}, "p|pc", "pppc", consul="pcpc"),
    Row(TWO_UP, "cpp|pp", "ccpppp", consul="ccpcpp"),
    Row(THREE_DOWN, "p|pccc", "pppppc", consul="pcpppc"),
]
CLEAN_RESTART = Row(THREE_DOWN, "p|ccc", "ppppc", consul="pcccc")
CRASH = Row(THREE_DOWN, "p|ccc", "ppccc", consul="pcccc")


class ConsulAgent(Svcmesh):
    """A Consul agent, which takes the same flags and requests."""

    def __init__(self, name, address, folder, *flags) -> None:
        self.name, self.address, self.folder = name, address, folder
        command = [CONSUL, "agent", f"-node={name}", f"-bind={address}", f"-client={address}"]
        command += [f"-data-dir={folder / name}", "-hcl=disable_update_check = true", *flags]
        Child.__init__(self, command, folder / f"{name}.log")


@contextmanager
def started(program: str, folder) -> Iterator[Svcmesh]:
    flags = "-server", "-bootstrap", "-enable-script-checks"
    if program == "consul":
        agent = ConsulAgent(program, "127.0.184.1", folder, *flags)
    else:
        agent = Svcmesh(program, "127.0.184.2", folder, *flags, program=LONG_TIMEOUTS)
    with killed_on_exit(agent):
        agent.wait_until_up()
        yield agent


class Player:
    """Takes one check through the steps of a row, and records its statuses."""

    def __init__(self, name: str, row: Row, agent: Svcmesh, sockets: ExitStack) -> None:
        self.name, self.row, self.agent, self.statuses = name, row, agent, ""
        self._sockets, self._held = sockets, None
        self._listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(PATIENCE_S)
        port = self._listener.getsockname()[1]
        script = f"read code </dev/tcp/127.0.0.1/{port} || exit 2; exit $code"
        self._check = {"Args": ["bash", "-c", script], "Interval": "1s", "Timeout": "10m"}
        self._register()

    def play(self, steps: str) -> None:
        self._held = self._held or self._next_probe()
        for step in steps:
            if step in CODES:
                self._held.sendall(CODES[step])
            elif step == "R":
                self._register()
            # At a registration, Consul abandons the running probe and starts another.
            if step != "R" or isinstance(self.agent, ConsulAgent):
                self._held = self._next_probe()
            check = self.agent.http("/v1/agent/checks")[f"service:{self.name}"]
            self.statuses += check["Status"][0]

    def _register(self) -> None:
        self.agent.register(Name=self.name, Check=self._check | self.row.settings)

    def _next_probe(self) -> socket.socket:
        return self._sockets.enter_context(self._listener.accept()[0])


def play_all(players: list[Player], part) -> None:
    with ThreadPoolExecutor(len(players)) as pool:
        list(pool.map(lambda player: player.play(part(player.row.steps)), players))


def assert_statuses(players: list[Player], program: str) -> None:
    found = [(player.row, player.statuses) for player in players]
    expected = [(row, (program == "consul" and row.consul) or row.statuses) for row, _ in found]
    assert found == expected


@pytest.mark.parametrize("program", ["consul", "svcmesh"])
def test_statuses_after_probes_and_registrations(tmp_path, program) -> None:
    with ExitStack() as sockets, started(program, tmp_path) as agent:
        players = [Player(f"s{n}", row, agent, sockets) for n, row in enumerate(SEQUENCES)]
        play_all(players, lambda steps: steps)
    assert_statuses(players, program)


@pytest.mark.parametrize("program", ["consul", "svcmesh"])
@pytest.mark.parametrize("is_crash", [False, True])
def test_statuses_after_a_restart(tmp_path, program, is_crash) -> None:
    rows = [*RESTARTS, CRASH if is_crash else CLEAN_RESTART]
    with ExitStack() as sockets, started(program, tmp_path) as agent:
        players = [Player(f"s{n}", row, agent, sockets) for n, row in enumerate(rows)]
        play_all(players, lambda steps: steps.partition("|")[0])
        if program == "svcmesh":
            wait_until(lambda: saved_passing_count(agent) >= 4, what="the results are saved")
        agent.kill() if is_crash else agent.terminate()
        agent.begin()
        agent.wait_until_up()
        play_all(players, lambda steps: steps[steps.index("|") :])
    assert_statuses(players, program)


def saved_passing_count(agent: Svcmesh) -> int:
    return (agent.folder / agent.name / "registrations.journal").read_text().count("passing")


@pytest.mark.parametrize("program", ["consul", "svcmesh"])
def test_timed_out_script_keeps_its_output(tmp_path, program) -> None:
    with started(program, tmp_path) as agent:
        args = ["/bin/sh", "-c", "echo connecting; exec sleep 5"]
        agent.register(Name="web", Check={"Args": args, "Interval": "1s", "Timeout": "1s"})
        expected = "Timed out (1s) running check\n\nconnecting\n"
        wait_until(
            lambda: agent.http("/v1/agent/checks")["service:web"]["Output"] == expected,
            what=lambda: json.dumps(agent.http("/v1/agent/checks")),
        )


@pytest.mark.long
def test_registering_again_restarts_the_time_until_deregistration(tmp_path) -> None:
    """Both programs wait at least a minute, and Consul up to 30 seconds more."""
    check = {"TCP": "127.0.0.1:1", "Interval": "1s", "DeregisterCriticalServiceAfter": "1m"}
    with started("consul", tmp_path) as consul, started("svcmesh", tmp_path) as svcmesh:
        for agent in (consul, svcmesh):
            agent.register(Name="once", Check=check)
            agent.register(Name="twice", Check=check)
        again_at = monotonic() + 45
        wait_until(lambda: monotonic() > again_at, what="most of the minute has passed")
        for agent in (consul, svcmesh):
            assert [*agent.http("/v1/agent/services")] == ["once", "twice"]
            agent.register(Name="twice", Check=check)
        for agent in (svcmesh, consul):
            wait_until(lambda a=agent: "once" not in a.http("/v1/agent/services"), what="expiry")
            assert [*agent.http("/v1/agent/services")] == ["twice"]
