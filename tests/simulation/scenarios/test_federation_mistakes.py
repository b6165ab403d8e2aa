"""The usual mistakes in joining two datacenters, each repaired as its message says."""

import re
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4

import pytest

from svcmesh.net.tls.cluster_ca import ClusterCa
from tests.simulation.cluster import RPC, WAN_GOSSIP

pytestmark = pytest.mark.slow

KEY, WRONG_KEY = (b64encode(letter * 32).decode() for letter in (b"a", b"b"))


def delete_named_keyrings(node, message):
    for pattern in re.findall(r"serf/[\w*]+\.keyring\*?", message):
        for file in node.data_dir.glob(pattern):
            file.unlink()


def first_problem(node):
    """Return the first line of `doctor`, and the causes and advice below it."""
    report = node.get("agent/doctor")
    return report["Summary"], "".join(report["Problems"][:1])


class Sites:
    """A running server in dc1, and a stopped one with the correct settings for dc2.

    The methods that return nothing make a mistake or repair one.
    """

    def __init__(self, cluster, *, secure):
        self.cluster, self.message = cluster, ""
        settings = {"services": [{"name": "web", "port": 80}], "encrypt": KEY}
        [self.s1] = cluster.start("s1", secure=secure, **settings)
        [self.t1] = cluster.add("t1", retry_join_wan=[], **settings)
        if secure:
            cluster.security.configure(self.t1)
        self._correct = dict(self.t1.settings)

    def join(self, suffix="?wan=1"):
        """Return the first error of `join` and its whole text. With ACLs, dc1 has to run it."""
        node, target = (self.s1, self.t1) if self.cluster.security else (self.t1, self.s1)
        text = node.http("PUT", f"agent/join/{target.ip}{suffix}").text
        return "".join(text.splitlines()[:2]), text

    def doctor(self):
        self.cluster.advance(35)
        return first_problem(self.t1)

    def join_and_doctor(self):
        assert self.join() == ("", "")
        return self.doctor()

    def set(self, **settings):
        self.t1.settings |= settings

    def set_token(self, secret):
        acl = self._correct["acl"]
        self.set(acl=acl | {"tokens": acl["tokens"] | {"replication": secret}})

    def create_advised_token(self):
        """Reload with a token that has only the permissions that the message names."""
        resources = sorted(set(re.findall(r"(\w+):write", self.message)))
        rules = "\n".join(f'{resource} = "write"' for resource in resources)
        self.s1.put("acl/policy", {"Name": "advised", "Rules": rules})
        self.set_token(self.s1.put("acl/token", {"Policies": [{"Name": "advised"}]})["SecretID"])
        self.t1.reload()

    def set_certificate(self, datacenter):
        key, ca = (Path(self._correct[name]).read_bytes() for name in ("ca_key_file", "ca_file"))
        file = self.cluster.directory / "t1.pem"
        file.touch(0o600)
        names = [f"server.{datacenter}.consul"]
        file.write_bytes(ClusterCa(key, [ca]).issue(names, now_utc=datetime.now(UTC)))
        self.set(ca_key_file="", cert_file=str(file), key_file=str(file))

    def replace_certificate(self):
        self.set_certificate(re.search(r"-dc (\w+)", self.message)[1])
        self.t1.reload()

    def close(self, traffic):
        self.cluster.cut(self.s1, self.t1, traffic)

    def open_ports(self):
        self.cluster.heal()

    def restart(self, **settings):
        """Restart with the correct settings, and without the files that the message names."""
        self.t1.stop()
        delete_named_keyrings(self.t1, self.message)
        self.t1.settings = self._correct | settings
        self.t1.start()


class Mistake(NamedTuple):
    cause: str
    advice: str
    make: Callable = lambda _: None
    notice: Callable = Sites.join
    repair: Callable = lambda _: None
    """Runs before the correct `join -wan`."""
    secure: bool = False


def correct_only_the_lan_key(sites):
    sites.set(encrypt=WRONG_KEY)
    sites.t1.start()
    sites.t1.stop()
    delete_named_keyrings(sites.t1, "serf/local.keyring")
    sites.set(encrypt=KEY)


MISTAKES = {
    "wrong key": Mistake(
        "different gossip key",
        "set encrypt_wan",
        make=lambda sites: sites.set(encrypt=WRONG_KEY),
        repair=lambda sites: sites.restart(encrypt=WRONG_KEY, encrypt_wan=KEY),
    ),
    "wrong key, with ACLs and retry_join_wan": Mistake(
        "different gossip keys",
        "set encrypt_wan",
        make=lambda sites: sites.set(encrypt_wan=WRONG_KEY, retry_join_wan=[sites.s1.ip]),
        notice=Sites.doctor,
        repair=Sites.restart,
        secure=True,
    ),
    "key corrected only in the LAN pool": Mistake(
        "WAN gossip key: encrypt is ignored",
        "move serf/remote.keyring*",
        make=correct_only_the_lan_key,
        notice=Sites.doctor,
        repair=Sites.restart,
    ),
    "no key": Mistake(
        "encrypted", "Set encrypt", make=lambda sites: sites.set(encrypt=""), repair=Sites.restart
    ),
    "join -wan to 8301": Mistake(
        "LAN pool", "8302", notice=lambda sites: sites.join(":8301?wan=1")
    ),
    "join -wan to 8300": Mistake(
        "expected gossip", "8302", notice=lambda sites: sites.join(":8300?wan=1")
    ),
    "join to 8302": Mistake("WAN pool", "join -wan", notice=lambda sites: sites.join(":8302")),
    "join without -wan": Mistake(
        "wrong datacenter", "join -wan", notice=lambda sites: sites.join("")
    ),
    "same name": Mistake(
        "both have the datacenter name dc1",
        "set datacenter",
        make=lambda sites: sites.set(datacenter="dc1"),
        repair=Sites.restart,
    ),
    "port 8302 closed": Mistake(
        "8302: i/o timeout",
        "open port 8302",
        make=lambda sites: sites.close(WAN_GOSSIP),
        repair=Sites.open_ports,
    ),
    "port 8300 closed": Mistake(
        "dc1 does not answer",
        "10.1.0.1:8300",
        make=lambda sites: sites.close(RPC),
        notice=Sites.join_and_doctor,
        repair=Sites.open_ports,
        secure=True,
    ),
    "UDP closed": Mistake(
        "only TCP reaches 10.1.0.1:8302",
        "Open that port for UDP",
        make=lambda sites: sites.close("udp"),
        notice=Sites.join_and_doctor,
        repair=Sites.open_ports,
    ),
    "certificate of dc1": Mistake(
        "is for server.dc1.consul",
        "-dc dc2",
        make=lambda sites: sites.set_certificate("dc1"),
        notice=Sites.join_and_doctor,
        repair=Sites.replace_certificate,
        secure=True,
    ),
    "no replication token": Mistake(
        "acl.tokens.replication is missing",
        "set acl.tokens.replication",
        make=lambda sites: sites.set_token(""),
        notice=Sites.join_and_doctor,
        repair=Sites.restart,
        secure=True,
    ),
    "wrong replication token": Mistake(
        "the replication token does not exist in dc1",
        "set acl.tokens.replication",
        make=lambda sites: sites.set_token(str(uuid4())),
        notice=Sites.join_and_doctor,
        repair=Sites.create_advised_token,
        secure=True,
    ),
    "no join, with ACLs": Mistake(
        "No path to datacenter",
        "`svcmesh join -wan` on a server of dc1",
        notice=Sites.doctor,
        secure=True,
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_message_names_the_cause_and_its_advice_repairs_the_federation(cluster, mistake):
    sites = Sites(cluster, secure=mistake.secure)
    s1, t1 = sites.s1, sites.t1
    mistake.make(sites)
    t1.start()
    cluster.advance(5)

    first, sites.message = mistake.notice(sites)
    assert mistake.cause in first
    assert mistake.advice in sites.message

    mistake.repair(sites)
    assert sites.join() == ("", "")
    found = ("NOERROR", [80])
    cluster.wait_until(lambda: s1.dns("web.service.dc2") == t1.dns("web.service.dc1") == found)
    cluster.advance(15)
    assert s1.doctor() == t1.doctor() == []
    if mistake.secure:
        cluster.wait_until(lambda: t1.http("GET", "connect/ca/roots").status == 200)


@pytest.mark.parametrize("name", ["s2", "c1"])
@pytest.mark.parametrize(
    ("key", "mistaken"), [(KEY, WRONG_KEY), (KEY, ""), ("", KEY)], ids=["wrong", "missing", "extra"]
)
def test_agent_with_the_wrong_key_is_told_only_how_to_correct_it(cluster, name, key, mistaken):
    [s1] = cluster.start("s1", encrypt=key)
    [node] = cluster.add(name, encrypt=mistaken, bootstrap_expect=0)
    node.start()
    cluster.advance(12)

    first, message = first_problem(node)
    assert re.match("Cannot join the cluster: .*gossip key", first)
    store = [one for one in node.get("agent/doctor")["Details"] if one["Subject"] == "store"]
    assert [(bool(one["Under"]), one["Advice"]) for one in store] == [(True, "")] * node.is_server

    node.stop()
    delete_named_keyrings(node, message)
    node.settings["encrypt"] = key
    cluster.launch([node])
    cluster.wait_until(lambda: len(s1.members(wan=True)) == len(cluster.servers()))
    assert "gossip key:" not in str(node.doctor())
