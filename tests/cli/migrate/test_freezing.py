"""Freezing the only Consul server, for which a process that locks `raft.db` stands in."""

import fcntl
import os
import resource
import shutil
import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest

from cli.commands.migrate import migrate_server
from cli.commands.migrate.freezing import FreezeError, freeze_server
from svcmesh.migration.host.events import FROZEN_FILE_BYTES
from svcmesh.migration.host.handover import Handover
from tests.cli.migrate.consul_agent import SERVICES, answer, store_event
from tests.cli.migrate.helpers import member

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and prlimit")


@pytest.fixture
def start(tmp_path):
    """Return a function that starts `script` in a shell that has Consul's Raft log open."""
    with ExitStack() as stack:

        def start(script="read _", *, log="consul/raft/raft.db", locks=True, **options):
            (tmp_path / log).parent.mkdir(parents=True, exist_ok=True)
            with (tmp_path / log).open("ab") as file:
                if locks:
                    fcntl.flock(file, fcntl.LOCK_EX)
                process = subprocess.Popen(
                    [shutil.which("sh"), "-c", script],
                    stdin=subprocess.PIPE,
                    pass_fds=[file.fileno()],
                    **options,
                )
            return stack.enter_context(process)

        yield start


def is_frozen(process):
    return psutil.Process(process.pid).rlimit(resource.RLIMIT_FSIZE)[0] == FROZEN_FILE_BYTES


@pytest.mark.parametrize("log", ["raft.db", "wal/wal-meta.db"])
def test_only_the_process_that_has_locked_this_raft_log_is_frozen(start, tmp_path, log):
    backup = start(log=f"consul/raft/{log}", locks=False)
    other_server = start(log=f"other/raft/{log}")
    server = start(log=f"consul/raft/{log}")
    frozen = freeze_server(tmp_path / "consul")
    assert [*map(is_frozen, (backup, other_server, server))] == [False, False, True]
    assert frozen.is_running
    server.communicate()
    assert not frozen.is_running


def test_frozen_server_can_still_rewrite_its_keyring_but_not_extend_its_log(start, tmp_path):
    """With a limit of 0, a key change would empty the keyring, and Consul could not start."""
    script = "trap '' XFSZ; read _; head -c 1000 /dev/zero >keyring; head -c 9000 /dev/zero >log"
    server = start(script, cwd=tmp_path)
    freeze_server(tmp_path / "consul")
    server.communicate()
    assert [(tmp_path / name).stat().st_size for name in ("keyring", "log")] == [1000, 8192]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_freezes_another_users_server_with_that_users_ids(start, tmp_path, monkeypatch):
    """Those need no CAP_SYS_RESOURCE, which root lacks in a container."""
    server, seen = start(user=991, group=992), []
    monkeypatch.setattr(resource, "prlimit", lambda *_: seen.append((os.getuid(), os.getgid())))
    before = os.getresuid(), os.getresgid()
    assert freeze_server(tmp_path / "consul").pid == server.pid
    assert (seen, (os.getresuid(), os.getresgid())) == ([(991, 992)], before)


def test_refused_limit_is_reported(start, tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError("not permitted")

    server = start()
    monkeypatch.setattr(resource, "prlimit", refuse)
    with pytest.raises(FreezeError, match=rf"process {server.pid}\): not permitted"):
        freeze_server(tmp_path / "consul")


@pytest.fixture
def migrate(run, api, config, tmp_path, waiting):
    """Return a function that runs `migrate host` with the given events and cutover states."""

    def migrate(events, states, stop="true"):
        answer(api, Server=True)
        api.answer("/v1/agent/services", SERVICES)
        api.answer("/v1/catalog/node/web-1", {"Services": {"worker-7": {}}})
        sent = [store_event(number, say=say, attempt=1) for number, say in enumerate(events)]
        for count in range(len(sent) + 1):
            api.then("/v1/event/list", sent[:count], index=count + 1)
        for state in states:
            server = member("h1", svcmesh_server="1", counts=state)
            api.then("/v1/agent/members", [server], status=200 if state else 500)
        take_over = f"touch {tmp_path}/own/takeover/over"
        flags = f"-config-file={config}", f"-stop={take_over}; {stop}", "-start=true"
        return run("migrate", "host", *flags)

    return migrate


@pytest.fixture
def moved(monkeypatch):
    monkeypatch.setattr(migrate_server, "POLL_S", 0)
    monkeypatch.setattr(migrate_server, "_await_cutover_outcome", lambda *_: True)


@pytest.mark.usefixtures("moved")
def test_frozen_server_runs_until_the_attempt_has_ended(start, migrate, api):
    server, states = start(), ["1:moving"] * 3 + ["", "1:moving", "2:svcmesh"]
    result = migrate(["freeze"], states)
    assert (result.status, result.err, is_frozen(server)) == (0, "", True)
    assert api.paths().count("/v1/agent/members") == len(states)


@pytest.mark.usefixtures("moved")
@pytest.mark.parametrize("has_exited", [False, True])
def test_failed_stop_command_is_an_error_unless_the_frozen_server_has_exited(
    start, migrate, monkeypatch, has_exited
):
    server = start()

    def freeze(consul_dir):
        frozen = freeze_server(consul_dir)
        if has_exited:
            server.communicate()
        return frozen

    monkeypatch.setattr(migrate_server, "freeze_server", freeze)
    states = ["1:moving"] if has_exited else ["1:moving", "2:svcmesh"]
    assert migrate(["freeze"], states, stop="false").status == (0 if has_exited else 1)


def test_command_that_cannot_freeze_still_stops_consul_if_the_store_moves(migrate, tmp_path):
    """`migrate store -yes` moves it, and Consul must not remain as a second store."""
    result = migrate(["freeze", "freeze", "moved"], ["1:moving", "1:moving", "2:svcmesh"])
    assert (result.status, result.err.count("cannot find the Consul server's process")) == (0, 1)
    assert Handover(tmp_path / "own").is_migrated


def test_freeze_that_the_servers_do_not_confirm_is_ignored(start, migrate, monkeypatch):
    monkeypatch.setattr(migrate_server, "CONFIRM_S", 0)
    server = start()
    assert migrate(["freeze", "moved"], ["3:moving", "4:svcmesh"]).status == 0
    assert not is_frozen(server)


@pytest.mark.usefixtures("moved")
def test_frozen_server_is_stopped_if_the_attempt_never_ends(start, migrate, monkeypatch):
    monkeypatch.setattr(migrate_server, "FROZEN_S_MAX", 0)
    start()
    assert migrate(["freeze"], ["1:moving"]).status == 0
