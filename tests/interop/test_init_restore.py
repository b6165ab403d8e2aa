"""`svcmesh init -restore` with real agents. `tests/rehearsal` has the whole recovery."""

import os
import re
import shutil
import signal
import sys
from pathlib import Path

import pytest

from cli.main import main
from svcmesh.catalog.external.set_aside import replay_copy_untrusted
from svcmesh.lib.disk.journal import Journal
from tests.interop.init_cluster import (
    Cluster,
    Host,
    cluster,  # noqa: F401 -- a fixture
)
from tests.interop.init_hosts import edit_settings, stop
from tests.interop.processes import wait_until
from tests.interop.releases import RELEASE_1_11_3, earlier_release
from tests.interop.small_disk import small_disk

pytestmark = pytest.mark.interop

FLAGS = ("-restore=backup.snap", "-keys=keys.tar.gz")
KILLED_AFTER_LOADING = """
import os, sys
from svcmesh_cli.main import main

def kill(event, arguments):
    if event == "os.rename" and str(arguments[1]).endswith("svcmesh.hcl"):
        os.kill(os.getpid(), 9)

sys.addaudithook(kill)
main()
"""


@pytest.fixture
def s1(cluster, monkeypatch):  # noqa: F811 -- a fixture
    monkeypatch.chdir(cluster.folder)
    return cluster.first_server()


@pytest.fixture
def r1(s1):
    return Host(s1.cluster, "r1", "127.0.0.11")


def back_up(server):
    assert "Saved" in server.cli("snapshot", "save", "backup.snap")
    shutil.make_archive("keys", "gztar", server.etc)


def one_line(text):
    return " ".join(text.split())


def test_wrong_files_and_used_hosts_are_refused_without_changes(s1, r1, capfd):
    t1 = Host(s1.cluster, "t1", "127.0.0.2")
    token = s1.http("acl/join-token", {"Role": "datacenter"})["Token"]
    t1.init(token, f"-join-wan={s1.address}", "-datacenter=dc2")
    t1.start()
    t1.wait_for_write()
    t1.cli("snapshot", "save", "dc2.snap")
    s1.http("acl/token", {"NodeIdentities": [{"NodeName": "c1", "Datacenter": "dc1"}]})
    s1.cli("routing", "set", "-target=db", "data")
    back_up(s1)
    Path("short.snap").write_bytes(Path("backup.snap").read_bytes()[:-30])
    Path("short.journal").write_bytes((s1.data / "external.journal").read_bytes()[:-3])
    edit_settings(s1, agent="another")
    (s1.etc / "private/management.token").unlink()
    shutil.make_archive("other", "tar", s1.etc)
    unrelated = Cluster(s1.cluster.folder / "other", s1.cluster.cleanup).first_server("127.0.0.3")
    unrelated.cli("routing", "set", "-target=staging", "data")
    stop(unrelated.agent)

    for flags, error in {
        "-restore=missing": "-restore=missing: no such file",
        "-restore=.": "not a regular file",
        "-restore=short.snap": "Cannot use -restore=short.snap",
        "-restore=keys.tar.gz": "Cannot use -restore=keys.tar.gz",
        "-restore=dc2.snap": "from the datacenter dc2",
        "-keys=other.tar": "different clusters",
        "-records=backup.snap": "-records=backup.snap: invalid journal",
        "-records=short.journal": "Cannot use -records=short.journal",
        f"-records={unrelated.data}/external.journal": "from another cluster than the snapshot",
        "-node=s1": "already has a node named s1",
        "-node=c1": "already has a node named c1",
        f"-config-dir={t1.etc}": "already configures this host",
        f"-data-dir={t1.data}": "state of another agent",
        f"-bind={s1.address}": "Cannot listen",
    }.items():
        assert main(r1.init_command(*FLAGS, flags)) == 1
        assert error in capfd.readouterr().err
        assert not [*r1.etc.glob("*"), *r1.data.glob("*")]


def test_killed_restore_of_a_snapshot_of_1_11_completes_only_once(s1, r1):
    stop(s1.agent)
    (s1.etc / "ports.hcl").write_text("ports { serf_lan = 9301 }")
    s1.start(tree=earlier_release(RELEASE_1_11_3, s1.cluster.folder))
    s1.wait_for_write()
    s1.http("kv/key", "saved")
    back_up(s1)

    killed = r1.try_init("", *FLAGS, program=[sys.executable, "-c", KILLED_AFTER_LOADING])
    assert killed.returncode == -signal.SIGKILL
    assert "A restore was interrupted" in r1.try_init("").stderr
    output = r1.init("", *FLAGS)
    assert "Without -records" in output
    assert "svcmesh join 127.0.0.11:9301\n" in output
    assert s1.cluster.management not in output
    r1.start()
    r1.wait_for_write()
    assert (r1.http("kv/key?raw"), [*r1.members()]) == ("saved", ["r1"])

    r1.http("kv/key", "newer")
    again = r1.init("", *FLAGS)
    assert "not restored again" in again
    assert "svcmesh force-leave s1\n" in again
    records = f"-records={s1.data}/external.journal"
    assert "not restored from these files" in r1.try_init("", *FLAGS, records).stderr
    assert r1.http("kv/key?raw") == "newer"


def rotate_ca(server, client):
    def trust(certificates):
        for host in server, client:
            (host.etc / "tls/ca.pem").write_text(certificates)
            host.http("agent/reload", {})

    server.cli("tls", "ca", "create")
    new = Path("consul-agent-ca.pem").read_text()
    trust((server.etc / "tls/ca.pem").read_text() + new)
    shutil.copyfile("consul-agent-ca-key.pem", server.etc / "tls/ca-key.pem")
    server.http("agent/reload", {})
    trust(new)


def rotate_gossip_key(server, client):
    (old,) = re.findall('encrypt = "(.*)"', (server.etc / "svcmesh.hcl").read_text())
    (new,) = re.findall(r"^\S{43}=$", server.cli("keyring", "-rotate"), re.MULTILINE)
    assert old not in server.cli("keyring", "-list")
    for host in server, client:
        edit_settings(host, encrypt=new)


def test_running_client_joins_a_server_that_was_restored_after_rotations(s1, r1):
    c1, old = Host(s1.cluster, "c1", "127.0.0.2"), s1.http("acl/token/self")
    new = s1.http("acl/token", {"Policies": old["Policies"]})
    s1.cluster.management = new["SecretID"]
    s1.cli("acl", "token", "delete", f"-accessor-id={old['AccessorID']}")
    c1.init(s1.cluster.tokens["client"], f"-join={s1.address}")
    c1.start()
    c1.wait_for_write()
    rotate_ca(s1, c1)
    rotate_gossip_key(s1, c1)
    back_up(s1)
    c1.cli("routing", "set", "-target=db", "newer")
    s1.agent.kill()

    output = one_line(r1.init("", *FLAGS, f"-records={c1.data}/external.journal"))
    assert f"the snapshot's token {new['AccessorID']}" in output
    assert not re.search("Without -records|force-leave c1|had the address|share no token", output)
    assert (r1.etc / "private/management.token").read_text().strip() == new["SecretID"]
    r1.start()
    r1.wait_for_write()
    wait_until(lambda: "Successfully" in c1.cli("join", r1.address), what=c1.agent.output)
    c1.cli("force-leave", "s1")
    c1.wait_for_write()
    assert "newer" in r1.cli("routing", "list")


def test_archive_with_outdated_tokens_needs_a_token_from_the_snapshot(s1, monkeypatch):
    edit_settings(s1, agent="rotated")
    (s1.etc / "private/management.token").unlink()
    back_up(s1)
    stop(s1.agent)
    shutil.rmtree(s1.etc.parent)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", s1.cluster.management)
    output = one_line(Host(s1.cluster, "r1", s1.address).init("", *FLAGS))
    assert "share no token" in output
    assert f"A lost server had the address {s1.address}" in output


def register(server, node):
    body = {"Node": node, "Address": "127.0.0.77", "Service": {"Service": "db"}}
    server.http("catalog/register", body)


def external_nodes(server):
    return [one["Node"] for one in server.http("catalog/service/db")]


def saved_journal(host):
    return replay_copy_untrusted(host.data / "external.journal", datacenter="dc1")


def test_current_journal_is_installed_with_its_timestamps(s1, r1):
    register(s1, "kept"), register(s1, "retired")
    back_up(s1)
    s1.http("catalog/deregister", {"Node": "retired"})
    register(s1, "newer")
    stop(s1.agent)
    # This is the journal of a day later, when the tombstones have been purged.
    content = saved_journal(s1)
    content.rows = {key: row for key, row in content.rows.items() if row.raw is not None}
    Journal(Path("saved.journal")).replace(content.pack(after=0))

    output = one_line(r1.init("", *FLAGS, "-records=saved.journal"))
    assert "lacks: node retired. They were not restored" in output
    assert "may be older" not in output
    r1.start()
    r1.wait_for_write()
    assert external_nodes(r1) == ["kept", "newer"]
    r1.cli("snapshot", "save", "next.snap")
    assert re.search("Nodes without an agent +2", r1.cli("snapshot", "inspect", "next.snap"))
    stop(r1.agent)
    assert saved_journal(r1).rows == content.rows


def test_journal_that_is_older_than_the_snapshot_is_imported_with_a_warning(s1, r1):
    register(s1, "older")
    shutil.copy(s1.data / "external.journal", "saved.journal")
    register(s1, "newer")
    back_up(s1)
    stop(s1.agent)

    output = one_line(r1.init("", *FLAGS, "-records=saved.journal"))
    assert "-records may be older than the snapshot" in output
    assert "lacks: node newer. They were restored" in output
    r1.start()
    r1.wait_for_write()
    assert external_nodes(r1) == ["newer", "older"]


def test_failed_restore_shows_the_temporary_agents_log(s1, r1):
    for number in range(4):
        s1.http(f"kv/{number}", os.urandom(200_000).hex())
    back_up(s1)
    stop(s1.agent)
    r1.data.parent.mkdir()
    with small_disk(r1.data, "size=1m"):
        failed = r1.try_init("", *FLAGS)
    assert "Cannot load backup.snap" in failed.stderr
    assert "No space left on device" in failed.stderr
    assert s1.cluster.management not in failed.stderr
