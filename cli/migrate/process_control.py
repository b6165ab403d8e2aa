"""The two agents of a host as programs: how they are ended, without leaving, and started.

Consul's agent leaves its cluster when it is asked to end, and its node, services and sessions go
with it: so both are killed. systemd would start them again, and so do Puppet and Ansible, which
find Consul's stopped.
"""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

from cli.errors import CommandError
from cli.subprocesses import how_ended
from svcmesh.lib.disk.data_dir import lock_holder
from svcmesh.lib.loop.sandbox import SANDBOX_VARIABLE

RUNTIME_UNITS: Final = Path("/run/systemd/system")
"""Also says, by being there, that systemd runs this host."""
LOCAL_UNITS: Final = Path("/etc/systemd/system")
SERVICE: Final = ".service"
SVCMESH_UNIT: Final = "svcmesh.service"
ENDED_S: Final = 20.0
RETURNS_S: Final = 120.0
"""So long a command may take that ends or starts an agent. systemd itself waits for 90 s."""

_DISTURBING: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)

_KILLED: Final = """\
[Service]
ExecStop=
ExecStopPost=
KillSignal=SIGKILL
Restart=no
# It has not failed, and monitoring need not hear of it.
SuccessExitStatus=SIGKILL
"""
_CONDITION: Final = """\
# Written by `svcmesh migrate host`, which removes it when this host goes back to Consul.
[Unit]
ConditionPathExists=!{}
"""


class ConsulProgram(Protocol):
    """Consul's agent on this host."""

    def end(self) -> None:
        """Kill it.

        Raises:
            CommandError: It runs on.
        """

    def keep_away(self, over: Path) -> None:
        """Have nobody start it as long as the file `over` is there."""

    def admit(self) -> None:
        """Have it started when that file has gone."""

    def start(self) -> None:
        """Start it.

        Raises:
            CommandError: It does not start.
        """


class CommandController:
    """Ended and started by lines of shell that the operator gives."""

    def __init__(self, stop: str, start: str) -> None:
        self._stop, self._start = stop, start

    def end(self) -> None:
        """Run the line for it."""
        _shell(self._stop, "-stop")

    def keep_away(self, over: Path) -> None:
        """Leave that to whoever has given the lines."""

    def admit(self) -> None:
        """Likewise."""

    def start(self) -> None:
        """Run the line for it."""
        _shell(self._start, "-start")


class SystemdUnit:
    """A unit of systemd.

    systemd reads all its files anew whenever one has changed, which takes a second on a large host.
    So nothing is tidied up between the end of one agent and the start of the other.
    """

    def __init__(
        self, name: str, *, runtime: Path = RUNTIME_UNITS, local: Path = LOCAL_UNITS
    ) -> None:
        self._name = name
        self._killed = runtime / f"{name}.d" / "svcmesh-migrate.conf"
        self._kept_away = local / f"{name}.d" / "svcmesh-migrate.conf"

    def end(self) -> None:
        """Stop it by SIGKILL; `start`, `disable` or `keep_away` has to follow.

        Raises:
            CommandError: It does not run, or it runs on.
        """
        if not self.main_pid():
            raise CommandError(
                f"{self._name} does not run, so something else has started the agent of this host: "
                "give the -unit of that, or -stop and -start"
            )
        self._put(self._killed, _KILLED)
        try:
            _systemctl("stop", self._name)
        except CommandError:
            self._take(self._killed)
            raise

    def start(self) -> None:
        """Start it."""
        _systemctl("start", self._name)
        self._take(self._killed, self._kept_away)

    def enable(self) -> None:
        """Have it started with the host."""
        _systemctl("enable", self._name)

    def disable(self) -> None:
        """Have it not started with the host any more."""
        self._take(self._killed)
        _systemctl("disable", self._name)

    def keep_away(self, over: Path) -> None:
        """Mask it, so that who starts it is told, and give it a condition.

        Puppet unmasks what it starts, and a unit whose file is in /etc cannot be masked.
        """
        self._take(self._killed)
        self._put(self._kept_away, _CONDITION.format(over))
        with suppress(CommandError):
            _systemctl("mask", self._name)

    def admit(self) -> None:
        """Unmask it; the condition holds until it is met."""
        _systemctl("unmask", self._name)

    def main_pid(self) -> int:
        """Its process; 0: it does not run."""
        return int(_systemctl("show", "--property=MainPID", "--value", self._name).strip() or 0)

    def is_sandboxed(self) -> bool:
        """Return whether the unit has svcmesh's sandbox, without the drop-in that relaxes it."""
        environment = _systemctl("show", "--property=Environment", "--value", self._name)
        return f"{SANDBOX_VARIABLE}=/" in environment

    def _put(self, path: Path, content: str) -> None:
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content)
        except OSError as error:
            raise CommandError(f"cannot write {path}: {error.strerror}: run it as root") from None
        _systemctl("daemon-reload")

    def _take(self, *paths: Path) -> None:
        if there := [path for path in paths if path.exists()]:
            for path in there:
                path.unlink()
                with suppress(OSError):
                    path.parent.rmdir()
            _systemctl("daemon-reload")


def consul_program(stop: str | None, start: str | None, unit: str | None) -> ConsulProgram:
    """How Consul's agent is ended and started on this host.

    Raises:
        CommandError: Nobody says how, or that is said twice.
    """
    if bool(stop) != bool(start):
        raise CommandError("Give both -stop and -start: one is needed to go over, one to go back")
    if stop and start:
        if unit:
            raise CommandError("Give either -unit, or -stop and -start")
        return CommandController(stop, start)
    if not RUNTIME_UNITS.is_dir():
        raise CommandError("This host has no systemd: give -stop=COMMAND and -start=COMMAND")
    return SystemdUnit((unit or "consul").removesuffix(SERVICE) + SERVICE)


@contextmanager
def svcmesh_ended(data_dir: Path) -> Iterator[None]:
    """Kill the agent of ours that has this data directory, if there is one.

    Afterwards systemd does not start it any more.

    Raises:
        CommandError: It runs on.
    """
    pid, unit = lock_holder(data_dir), SystemdUnit(SVCMESH_UNIT)
    if pid is None:
        yield
    elif RUNTIME_UNITS.is_dir() and unit.main_pid() == pid:
        unit.end()
        try:
            yield
        finally:
            unit.disable()
    else:
        try:
            os.kill(pid, signal.SIGKILL)
        except OSError as error:
            raise CommandError(f"cannot end svcmesh (process {pid}): {error.strerror}") from None
        ended_by = time.monotonic() + ENDED_S
        while lock_holder(data_dir) is not None:
            if time.monotonic() > ended_by:
                raise CommandError(f"svcmesh (process {pid}) does not end")
            time.sleep(0.01)
        yield


@contextmanager
def undisturbed() -> Iterator[None]:
    """Go on whatever the terminal says: the host would be left without an agent, or with two."""

    # Not ignored, or Consul's agent would inherit that and never reload.
    def go_on(*_: object) -> None:
        pass

    before = {number: signal.signal(number, go_on) for number in _DISTURBING}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _systemctl(*args: str) -> str:
    try:
        done = subprocess.run(  # noqa: S603 -- units by name
            ["systemctl", *args],  # noqa: S607 -- wherever this host has it
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            start_new_session=True,
            timeout=RETURNS_S,
        )
    except OSError as error:
        raise CommandError(f"systemctl: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise _late(f"systemctl {' '.join(args)}") from None
    if done.returncode:
        raise CommandError(f"systemctl {' '.join(args)}: {done.stderr.strip()}")
    return done.stdout


def _shell(line: str, flag: str) -> None:
    # What it starts keeps our output, and would keep a pipe open.
    try:
        status = subprocess.run(  # noqa: S603 -- what its user says
            ["/bin/sh", "-c", line],
            stdin=subprocess.DEVNULL,
            check=False,
            start_new_session=True,
            timeout=RETURNS_S,
        )
    except subprocess.TimeoutExpired:
        raise _late(flag) from None
    if status.returncode:
        raise CommandError(f"{flag}: {how_ended(status.returncode)}")


def _late(what: str) -> CommandError:
    return CommandError(f"{what}: it has not returned after {RETURNS_S:.0f} s")
