"""An agent that crashes after any disk operation keeps what it has acknowledged.

Each test copies the data directory after every disk operation of one run. It then starts the agent
on each copy, which is what a crash at that moment would have left.
"""

import errno

import pytest

from svcmesh.cluster.common.joining import SEARCH_S
from tests.simulation.model.records import (
    KINDS,
    PRESENT,
    Storage,
    UnavailableError,
    configured_services,
)
from tests.support.journals import read_journal_untrusted

pytestmark = pytest.mark.slow


class CrashPoints:
    """Each distinct state of an agent's files, with the values that it may then have."""

    def __init__(self, cluster, node):
        self._cluster, self._node = cluster, node
        self._allowed = {}
        """The possible values of the record `a`, by kind. There are two during a write."""
        self._states = []
        node.on_disk_write = self._copy

    def _copy(self):
        root = self._node.data_dir
        paths = (path for path in root.rglob("*") if path.is_file())
        files = {path.relative_to(root): path.read_bytes() for path in paths}
        if self._states and self._states[-1][0] == files:
            # The later of the two moments has acknowledged more.
            self._states.pop()
        self._states.append((files, dict(self._allowed)))

    def expect(self, kind, value):
        self._allowed[kind] = {value}
        self._copy()

    def write(self, kind, value):
        """Write the record `a`, or delete it if `value` is None."""
        node, stored = self._node, value if kind.holds_number else value and PRESENT
        self._allowed[kind] = {*self._allowed.get(kind, [None]), stored}
        response = kind.write(node, "a", value) if value else kind.delete(node, "a")
        assert response.status == 200, response
        self.expect(kind, stored)

    def keep_journal_changes(self):
        """Keep only the last state for each content of the journals of external records."""
        latest = {}
        for files, allowed in self._states:
            names = sorted(name for name in files if name.match("external.*"))
            content = tuple((name, files[name]) for name in names if name.suffix != ".tmp")
            latest[content] = files, allowed
        self._states = [*latest.values()]

    def restart_at_each(self, *, wait_s=None, states_min=6):
        """Start the stopped agent on each copy, check its records, and yield."""
        node = self._node
        node.on_disk_write = lambda: None
        assert len(self._states) >= states_min
        for number, (files, allowed) in enumerate(self._states):
            node.wipe()
            for name, content in files.items():
                path = node.data_dir / name
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                path.touch(0o600)
                path.write_bytes(content)
            node.start()
            assert node.is_running, f"no start after disk operation {number}"
            self._cluster.advance(wait_s or (3 if node.is_server else 12))
            for kind, values in allowed.items():
                assert self._read(kind) in values, f"{kind} after disk operation {number}"
            yield
            node.kill()

    def _read(self, kind):
        try:
            return kind.read(self._node, "a")
        except UnavailableError:
            # A client that has not reached a server does not claim that a record is absent.
            assert not self._node.is_server
            return None


@pytest.mark.parametrize("names", ["s1", "s1 c1"])
def test_crash_during_writes_a_stop_or_a_start_loses_nothing_and_is_not_damage(cluster, names):
    *servers, node = cluster.add(names)
    node.settings["services"] = configured_services(node, "a")
    cluster.launch([*servers, node])
    # The status of a check is saved later, and a session ends with its node's health.
    kinds = [KINDS[name] for name in ("service", "maintenance", "external", "query", "policy")]
    kinds += [KINDS["key"]] if node.is_server else []
    points = CrashPoints(cluster, node)
    for value in (1, None, 2):
        for kind in kinds:
            points.write(kind, value)
        if value == 1:
            node.restart()
            cluster.advance(5)
    for stopping in (node, *servers):
        stopping.stop()

    for _ in points.restart_at_each():
        assert "damaged" not in str(node.get("agent/doctor"))


def test_crash_during_the_recovery_of_a_damaged_journal_loses_no_further_record(cluster):
    (node,) = cluster.start("s1")
    kinds = [kind for kind in KINDS.values() if kind.storage is Storage.CATALOG]
    for kind in kinds:
        assert kind.write(node, "a", 1).status == 200
    assert KINDS["external"].write(node, "b", 1).status == 200
    node.stop()
    journal = node.data_dir / "external.journal"
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:-1]))

    points = CrashPoints(cluster, node)
    for kind in kinds:
        points.expect(kind, 1)
    node.start()
    cluster.advance(5)
    node.stop()
    assert not [*node.data_dir.glob("*.held")]

    for _ in points.restart_at_each():
        # The lost line may have failed a check, so the node must not become healthy.
        assert node.dns("external-a.service")[1] == []


@pytest.mark.parametrize("has_unsaved", [False, True])
def test_crash_while_a_moved_client_sets_its_journal_aside_neither_loses_nor_shares_it(
    cluster, has_unsaved
):
    external = KINDS["external"]
    (server,) = cluster.start("s1")
    former_server, node = cluster.start_unrelated("s7 c7", leave_on_terminate=False)
    assert external.write(node, "b", 7).status == 200
    cluster.advance(5)
    for host in former_server, node:
        host.power_off()
    node.settings["retry_join"] = [server.ip]

    points = CrashPoints(cluster, node)
    node.start()
    if has_unsaved:
        node.disk_error = errno.ENOSPC
        assert external.write(node, "c", 1).status == 500
    cluster.wait_until(lambda: "c7" in server.members(), within_s=SEARCH_S + 30)
    node.disk_error = 0
    cluster.wait_until(lambda: [*node.data_dir.glob("*.set-aside")])
    node.stop()

    points.keep_journal_changes()
    for _ in points.restart_at_each(wait_s=SEARCH_S + 15, states_min=4):
        assert [external.read(agent, "b") for agent in (server, node)] == [None, None]
        files = node.data_dir.glob("*.set-aside")
        keys = [key for path in files for key in read_journal_untrusted(path, datacenter="dc1")]
        assert "external-b" in {key.node for key in keys}


def test_crash_during_the_recovery_of_an_outdated_journal_loses_no_unshared_write(cluster):
    server, node = cluster.start("s1 c1", leave_on_terminate=False)
    server.power_off()
    cluster.advance(30)
    assert KINDS["external"].write(node, "a", 1).status == 200
    node.stop()
    cluster.skip(hours=25)

    points = CrashPoints(cluster, node)
    points.expect(KINDS["external"], 1)
    for host in server, node:
        host.start()
    cluster.advance(12)
    assert any("external.journal is outdated" in line for line in cluster.log.lines)
    assert not [*node.data_dir.glob("*.held")]
    for host in node, server:
        host.stop()

    def start_server_without_records():
        (server.data_dir / "external.checksum").unlink(missing_ok=True)
        (server.data_dir / "external.journal").unlink()
        server.start()

    points.keep_journal_changes()
    start_server_without_records()
    for _ in points.restart_at_each(states_min=4):
        server.kill()
        start_server_without_records()
