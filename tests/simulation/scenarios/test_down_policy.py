"""docs/operate/acl.md: `acl.down_policy` in "ACLs during a server outage"."""

import pytest

from tests.simulation.clients import SERVFAIL
from tests.simulation.scenarios.recursor import Recursor

pytestmark = pytest.mark.slow

FOUND = ("NOERROR", [80])


def start(cluster, servers, **acl):
    *servers, c1 = cluster.start(f"{servers} c1", secure=True)
    cluster.advance(5)  # until the token replica is saved
    c1.settings["acl"] |= acl
    c1.restart()
    c1.register("web", 80, Check=None)
    cluster.advance(5)
    return *servers, c1


def register(client):
    return client.http("PUT", "agent/service/register", {"Name": "db"})


@pytest.mark.parametrize("ttl_s", [0, 10])
def test_deny_rejects_tokens_only_while_no_server_is_reachable(cluster, ttl_s):
    s1, c1 = start(cluster, "s1", down_policy="deny", token_ttl=f"{ttl_s}s")
    for _ in cluster.during(25, every_s=0.7):
        assert (register(c1).status, c1.dns("web.service")) == (200, FOUND)

    s1.kill()
    cluster.advance(ttl_s + 3)
    for _ in "while it runs", "after a restart":
        denied = register(c1)
        assert (denied.status, "acl.down_policy" in denied.text) == (403, True)
        assert c1.http("GET", "health/service/web").status == 403
        assert c1.dns("web.service") == SERVFAIL
        cluster.wait_until(lambda: "acl.down_policy" in c1.http("GET", "agent/doctor").text)
        c1.restart()

    s1.start()
    cluster.wait_until(lambda: register(c1).status == 200 and c1.dns("web.service") == FOUND)


@pytest.mark.parametrize("policy", ["deny", "extend-cache"])
def test_recursors_answer_for_outside_addresses_during_an_outage(cluster, policy):
    recursor = Recursor(cluster)
    s1, c1 = start(cluster, "s1", down_policy=policy, token_ttl="1s")
    c1.settings["recursors"] = [recursor.IP]
    c1.reload()
    cluster.advance(1)
    own_name = ("NOERROR", ["c1.node.dc1.svcmesh."])
    assert recursor.reverse_lookup(c1, c1.ip) == own_name

    s1.kill()
    cluster.advance(5)
    assert recursor.reverse_lookup(c1, "192.0.2.1") == recursor.ANSWER
    assert (recursor.reverse_lookup(c1, c1.ip) == own_name) is (policy != "deny")

    s1.start()
    cluster.wait_until(lambda: recursor.reverse_lookup(c1, c1.ip) == own_name)


def test_deny_tolerates_an_outage_within_the_ttl_and_the_loss_of_one_server(cluster):
    s1, s2, s3, c1 = start(cluster, "s1 s2 s3", down_policy="deny", token_ttl="30s")
    cluster.isolate(c1)
    for _ in cluster.during(5):
        assert c1.dns("web.service") == FOUND
    cluster.heal()
    s1.kill()
    for _ in cluster.during(70, every_s=2):
        assert (register(c1).status, c1.dns("web.service")) == (200, FOUND)
    assert {s2.name, s3.name} <= {*c1.members()}


def test_restarted_client_keeps_its_reverse_names_while_one_server_is_silent(cluster):
    recursor = Recursor(cluster)
    s1, s2, _, c1 = start(cluster, "s1 s2 s3", down_policy="deny")
    c1.settings["recursors"] = [recursor.IP]
    c1.stop()
    s2.power_off()
    c1.start()
    cluster.advance(0.2)
    assert recursor.reverse_lookup(c1, s1.ip) == ("NOERROR", ["s1.node.dc1.svcmesh."])
