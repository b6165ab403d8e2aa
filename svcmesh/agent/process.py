"""The process around an agent: what it prints first, its signals, its exit code."""

import asyncio
import logging
import os
import signal
import sys
from contextlib import suppress
from errno import EADDRINUSE, ENOSPC
from pathlib import Path
from typing import Any, Final, NoReturn

from dnsserver import DnsServerError
from gossip import WatchedEventLoop
from gossip.errors import GossipError
from svcmesh import __version__
from svcmesh.agent.agent import Agent
from svcmesh.agent.notify import is_managed, keep_told
from svcmesh.agent.startup_error import refusal_status, refusal_text
from svcmesh.config import AgentConfig
from svcmesh.diagnostics.ports import port_uses, taken_ports
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.loop.children import raise_descriptor_limit
from svcmesh.lib.loop.gc_tuning import CollectorWatch
from svcmesh.net.tls.buffers import use_small_buffers
from svcmesh.revision import revision
from svcmesh.services.persistence import REGISTRATIONS
from svcmesh.telemetry.log_sinks import AsyncLogSink, StandardOutput
from svcmesh.telemetry.logs import set_up_logging

logger = logging.getLogger("agent")

SWITCH_S: Final = 0.0005
"""So long a thread that comes back from the disk waits for the interpreter while the loop is busy,
and the loop while a thread is. Python's 5 ms are more than a good disk takes."""

SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def run(config: AgentConfig) -> int:
    """Run an agent until it has left or is told to end; the process's exit code.

    0 after a graceful leave, 1 when it ended without one or could not start (as Consul's agent), or
    what `refusal_status` says.
    """
    console = AsyncLogSink(StandardOutput())
    console.say("==> Starting svcmesh agent...")
    try:
        set_up_logging(config, console)
        with asyncio.Runner(loop_factory=WatchedEventLoop) as runner:
            return runner.run(_Process(config, console).run())
    except (OSError, SvcmeshError, GossipError, DnsServerError) as error:
        system = error if isinstance(error, OSError) else error.__cause__
        why = error.strerror if isinstance(error, OSError) else None
        is_taken = isinstance(system, OSError) and system.errno == EADDRINUSE
        takers = taken_ports(port_uses(config.ports)) if is_taken else []
        _refuse("; ".join([why or str(error), *takers]))
        return refusal_status(error)
    except Exception:
        # Whoever looks for the reason looks into the log.
        logger.critical("ended by a fault of svcmesh", exc_info=True)
        raise


def _refuse(why: str) -> None:
    # In the log as well, which may be all that is kept.
    logger.error("Error starting agent: %s", why)
    for handler in logging.getLogger().handlers:
        handler.flush()
    print(refusal_text(f"Error starting agent: {why}"), file=sys.stderr)


class _Process:
    """One run: signals arrive as attributes of it."""

    def __init__(self, config: AgentConfig, console: AsyncLogSink) -> None:
        self._config, self._console = config, console
        self._signals: asyncio.Queue[signal.Signals] = asyncio.Queue()

    async def run(self) -> int:
        config = self._config
        raise_descriptor_limit()
        sys.setswitchinterval(SWITCH_S)
        use_small_buffers()
        data_dir = DataDir(config.data_dir, journaled=REGISTRATIONS)
        ensure_temporary_directory(config.data_dir)
        if config.consul.data_dir is not None and not await self._take_over(data_dir):
            return 0
        agent = Agent(config, data_dir)
        self._console.say(banner(agent))
        for warning in config.warnings:
            logger.warning("%s", warning)
        if config.pid_file:
            write_pid_file(config.pid_file)
        loop = self._catch_signals()
        collector = CollectorWatch(loop.call_soon_threadsafe)
        try:
            await agent.start()
            collector.start()
            self._console.say("==> svcmesh agent running!")
            status = await self._until_ended(agent)
        finally:
            # From here on a signal ends the process as it ends any other.
            for number in SIGNALS:
                loop.remove_signal_handler(number)
            collector.stop()
            await agent.close()
            if config.pid_file:
                config.pid_file.unlink(missing_ok=True)
        if agent.begins_anew:
            self._begin_anew()
        return status

    def _begin_anew(self) -> NoReturn:
        self._console.flush()
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 -- it is ourselves

    def _catch_signals(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self._signals.put_nowait, number)
        return loop

    async def _take_over(self, data_dir: DataDir) -> bool:
        """Take the place of Consul's agent as soon as that has ended, unless we have it already.

        False: we were told to end before.

        Raises:
            SvcmeshError: It is not possible, or our own configuration is wrong.
        """
        # Imported here: few agents ever need it.
        from svcmesh.migration.host.standby import StandbyAgent, takes_over

        if not takes_over(self._config):
            return True
        self._catch_signals()
        successor = StandbyAgent(self._config, data_dir)
        # What is wrong is to be told now, and what has to be imported or found out is done. What
        # the log says of an agent that never starts would mislead.
        logging.disable(logging.WARNING)
        try:
            rehearsal = Agent(self._config, DataDir(None))
            banner(rehearsal)
            await rehearsal.close()
        finally:
            logging.disable(logging.NOTSET)
        told = asyncio.ensure_future(keep_told(lambda: True))
        waiting = asyncio.ensure_future(successor.wait())
        number = await self._next_signal(waiting)
        told.cancel()
        if number is not None:
            waiting.cancel()
            successor.give_up()
            data_dir.close()
            if number is signal.SIGHUP:
                logger.info("Caught: signal=SIGHUP. Begins anew, with its configuration of now")
                self._begin_anew()
            logger.info("Caught: signal=%s. Exiting, Consul's agent goes on", number.name)
            return False
        waiting.result()
        successor.take()
        return True

    async def _until_ended(self, agent: Agent) -> int:
        stopped: asyncio.Future[Any] = asyncio.ensure_future(agent.stopped.wait())
        while not stopped.done():
            number = await self._next_signal(stopped)
            if number is None:
                break
            if number is signal.SIGHUP:
                # What comes of it is in the log.
                with suppress(ConfigError):
                    await agent.reloading.reload()
                continue
            config = agent.config
            leaves = (
                not config.skip_leave_on_interrupt
                if number is signal.SIGINT
                else config.leave_on_terminate
            )
            logger.info("Caught: signal=%s", number.name)
            if not leaves:
                logger.info("Graceful shutdown disabled. Exiting")
                await agent.ask_to_wait()
                # Consul's code; to a service manager it would be a failure.
                return 0 if is_managed() else 1
            leaving = asyncio.ensure_future(agent.leave())
            leaving.add_done_callback(_log_failure)
            # Whatever comes next but a SIGHUP ends it at once.
            while (again := await self._next_signal(stopped)) is signal.SIGHUP:
                logger.warning("SIGHUP ignored: leaving")
            if again is not None:
                logger.info("Caught a second signal: signal=%s. Exiting", again.name)
                leaving.cancel()
                return 1
        stopped.cancel()
        if agent.failure is not None:
            logger.error("%s", agent.failure)
            return 1
        return 0

    async def _next_signal(self, stopped: "asyncio.Future[Any]") -> signal.Signals | None:
        """The next signal, or None when the agent stopped first."""
        got = asyncio.ensure_future(self._signals.get())
        await asyncio.wait((got, stopped), return_when=asyncio.FIRST_COMPLETED)
        if got.done():
            return got.result()
        got.cancel()
        return None


def _log_failure(leaving: "asyncio.Future[None]") -> None:
    if not leaving.cancelled() and (error := leaving.exception()) is not None:
        logger.error("leave: %s", error)


def ensure_temporary_directory(data_dir: Path | None) -> None:
    """Put temporary files in `data_dir` if the system's directory is missing or read-only.

    That is common in sandboxes and containers, and snapshots cannot be made or received without
    temporary files. They are anonymous, so none is left in `data_dir`.
    """
    system = os.environ.get("TMPDIR") or "/tmp"  # noqa: S108 -- only checked
    if data_dir is not None and not os.access(system, os.W_OK | os.X_OK):
        import tempfile  # slow to import, and rarely needed

        tempfile.tempdir = str(data_dir.absolute())


def write_pid_file(path: Path) -> None:
    """Write our process id, if the disk has room: discovery does not depend on it.

    Raises:
        SvcmeshError: The file cannot be written for another reason.
    """
    try:
        path.write_text(f"{os.getpid()}\n")
    except OSError as error:
        problem = f"pid_file {path}: {error.strerror}"
        if error.errno != ENOSPC:
            raise SvcmeshError(problem) from error
        logger.error("%s", problem)


def banner(agent: Agent) -> str:
    """What the agent is and where it listens, as Consul's opening lines."""
    config = agent.config
    ports = config.ports
    wan = f", WAN: {ports.serf_wan}" if config.server and ports.serf_wan > 0 else ""
    encrypted = {
        "Gossip": agent.lan.pool.keys is not None,
        "TLS-Outgoing": config.tls.verifies_outgoing,
        "TLS-Incoming": config.tls.internal_rpc.verify_incoming,
    }
    clients = " ".join(dict.fromkeys(config.http_addrs + config.dns_addrs))
    rows = {
        "Version": f"'{__version__}'",
        "Revision": f"'{revision()}'",
        "Node ID": f"'{agent.node_id}'",
        "Node name": f"'{config.node_name}'",
        "Datacenter": f"'{config.datacenter}'",
        "Server": f"{str(config.server).lower()} (Bootstrap: {str(config.bootstrap).lower()})",
        "Client Addr": f"[{clients}] (HTTP: {ports.http}, HTTPS: {ports.https}, DNS: {ports.dns})",
        "Cluster Addr": f"{config.advertise_addr} (LAN: {ports.serf_lan}{wan})",
        "Encrypt": ", ".join(f"{what}: {str(is_so).lower()}" for what, is_so in encrypted.items()),
    }
    lines = [f"{label:>18}: {value}" for label, value in rows.items()]
    return "\n".join([*lines, "", "==> Log data will now stream in as it occurs:", ""])
