"""docs/operate/recovery.md#rebuild-a-secondary-datacenter, with real agents, ACLs and TLS."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from threading import Event

import dnslib
import pytest

from tests.interop.init_cluster import (
    SVCMESH,
    Host,
    cluster,  # noqa: F401 -- a fixture
)
from tests.interop.init_hosts import edit_settings, stop
from tests.interop.processes import Child, killed_on_exit, wait_until

pytestmark = pytest.mark.interop

FAILED = 4


def wait_for_answer(host, name, owner):
    def is_answered():
        packet = dnslib.DNSRecord.question(f"{name}.consul").send(host.address, 8600, timeout=3)
        return [str(one.rdata) for one in dnslib.DNSRecord.parse(packet).rr] == [owner.address]

    wait_until(is_answered, what=host.agent.output)


@contextmanager
def recording_lookups(host, name):
    """Look `name` up ten times a second, and yield the growing list of the response codes."""
    codes, is_done = [], Event()

    def look_up():
        while not is_done.wait(0.1):
            with suppress(TimeoutError):
                question = dnslib.DNSRecord.question(f"{name}.consul")
                response = dnslib.DNSRecord.parse(question.send(host.address, 8600, timeout=5))
                codes.append(dnslib.RCODE[response.header.rcode])

    with ThreadPoolExecutor() as threads:
        looking = threads.submit(look_up)
        try:
            yield codes
        finally:
            is_done.set()
            looking.result()


def start_rebuilt_server(lost, r1, snapshot):
    """Do steps 2 to 5 of the procedure."""
    shutil.copytree(lost.etc, r1.etc)
    edit_settings(r1, node_name="r1", bind_addr=r1.address)
    edit_settings(r1, data_dir=str(r1.data), client_addr=r1.address)  # The hosts share a machine.
    command = [*SVCMESH, "agent", f"-config-dir={r1.etc}", "-bootstrap-expect=1"]
    first_run = Child(command, r1.etc.parent / "first-run.log")
    with killed_on_exit(first_run):
        wait_until(lambda: r1.http("acl/tokens"), what=first_run.output)
        assert "needs no bootstrap" in r1.cli("acl", "bootstrap")
        restored = r1.cli("snapshot", "restore", snapshot)
        assert re.search("Agent token of d1.* was added by the restore", restored)
        created = r1.cli(
            "acl", "token", "create", "-local", "-node-identity=r1:dc2", "-format=json"
        )
        edit_settings(r1, agent=json.loads(created)["SecretID"])
        stop(first_run)
    r1.start()
    r1.wait_for_write()


def test_clients_of_a_rebuilt_secondary_resolve_in_both_directions(cluster):  # noqa: F811 -- a fixture
    s1 = cluster.first_server()
    stop(s1.agent)
    (s1.etc / "wan.hcl").write_text('gossip_wan { probe_interval = "1s" probe_timeout = "500ms" }')
    s1.start()
    s1.wait_for_write()
    t1, d1, d2, r1 = (
        Host(cluster, name, f"127.0.0.{n}") for n, name in enumerate(["t1", "d1", "d2", "r1"], 2)
    )
    token = s1.http("acl/join-token", {"Role": "datacenter"})["Token"]
    assert "Back up" in t1.init(token, f"-join-wan={s1.address}", "-datacenter=dc2")
    t1.start()
    t1.wait_for_write()
    for client, service in (d1, "web"), (d2, "db"):
        client.init(t1.http("acl/join-token", {"Role": "client"})["Token"], f"-join={t1.address}")
        client.start()
        client.wait_for_write()
        client.http("agent/service/register", {"Name": service, "Port": 80})
    wait_for_answer(s1, "web.service.dc2", d1)
    snapshot = str(cluster.folder / "backup.snap")
    assert "Saved" in t1.cli("snapshot", "save", snapshot)
    t1.agent.kill()

    wan = partial(s1.http, "agent/members?wan=1")
    wait_until(lambda: FAILED in [one["Status"] for one in wan()], what=s1.agent.output)
    with (
        recording_lookups(s1, "web.service.dc2") as known,
        recording_lookups(s1, "db.service.dc2") as unknown,
    ):
        start_rebuilt_server(t1, r1, snapshot)
        services = partial(s1.cli, "catalog", "services", "-datacenter=dc2")
        wait_until(lambda: "no client agent has joined" in services(), what=services)
        wait_until(lambda: "Successfully" in d1.cli("join", r1.address), what=d1.agent.output)
        wait_until(lambda: "NOERROR" in unknown, what=r1.agent.output)
    assert (set(known), set(unknown)) == ({"NOERROR"}, {"SERVFAIL", "NOERROR"})
    wait_for_answer(s1, "db.service.dc2", d2)
    d1.cli("force-leave", "t1")
    s1.cli("force-leave", "-wan", "t1.dc2")
    d1.wait_for_write()
    wait_for_answer(s1, "web.service.dc2", d1)
    [lost] = (one for one in r1.http("acl/tokens") if "Agent token of t1" in one["Description"])
    assert "deleted" in r1.cli("acl", "token", "delete", f"-accessor-id={lost['AccessorID']}")

    stop(d1.agent)
    d1.start()
    wait_for_answer(d1, "web.service", d1)
    wait_for_answer(d1, "consul.service.dc1", s1)
    wait_for_answer(s1, "web.service.dc2", d1)
