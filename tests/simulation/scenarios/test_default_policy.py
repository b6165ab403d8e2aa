"""docs/operate/acl.md: "The default policy on client agents"."""

import pytest

from svcmesh.acl.records import ANONYMOUS

PRIVILEGED = [
    ("PUT", "agent/service/register", {"Name": "db"}),
    ("PUT", "catalog/register", {"Node": "ext", "Address": "192.0.2.1"}),
    ("PUT", "routing/db", {"Prefer": "zone"}),
    ("POST", "query", {"Name": "geo", "Service": {"Service": "db"}}),
    ("PUT", "event/fire/deploy", None),
    ("GET", "operator/keyring", None),
]


def statuses(client, token):
    return {client.http(*request, token=token).status for request in PRIVILEGED}


@pytest.mark.slow
@pytest.mark.parametrize("content", [None, b"damaged"])
def test_servers_deny_holds_on_a_client_through_an_outage_and_a_lost_replica(cluster, content):
    s1, c1 = cluster.start("s1 c1", secure=True)
    web = s1.put("acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})["SecretID"]
    del c1.settings["acl"]["default_policy"]
    c1.restart()
    cluster.advance(10)
    assert statuses(c1, "") == statuses(c1, web) == {403}
    assert any("although others deny: c1" in problem for problem in s1.doctor())

    s1.kill()
    c1.kill()
    c1.start()
    assert c1.http(*PRIVILEGED[0], token=web).status == 403
    assert 200 not in statuses(c1, "")
    assert c1.http("PUT", "agent/service/register", {"Name": "web"}, token=web).status == 200

    c1.kill()
    (c1.data_dir / "acl-book").unlink()
    if content:
        (c1.data_dir / "acl-book").write_bytes(content)
    c1.start()
    assert statuses(c1, "") == {500}

    s1.start()
    cluster.wait_until(lambda: c1.http(*PRIVILEGED[0], token="").status != 500)
    assert c1.http(*PRIVILEGED[0], token="").status == 403


def test_client_adopts_deny_only_while_the_servers_enforce_it(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.settings["acl"]["enforce"] = False
    s1.restart()
    c1.settings["acl"]["default_policy"] = "allow"
    c1.restart()
    cluster.advance(10)
    assert c1.http("PUT", "event/fire/deploy", token="").status == 200

    for is_enforced, status in (True, 403), (False, 200):
        s1.settings["acl"]["enforce"] = is_enforced
        s1.reload()
        cluster.advance(2)
        assert c1.http("PUT", "event/fire/deploy", token="").status == status


@pytest.mark.slow
def test_client_that_allows_hides_the_catalog_while_the_servers_enforce_deny(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.put(f"acl/token/{ANONYMOUS}", {"Policies": []})
    s1.register("payroll", 5432)
    s1.settings["acl"]["enforce"] = False
    s1.reload()
    del c1.settings["acl"]["default_policy"]
    c1.restart()
    cluster.wait_until(lambda: c1.dns("payroll.service").values)
    shown = c1.http("GET", "health/service/payroll", token="")
    assert shown.json
    waiting = c1.begin("GET", f"health/service/payroll?index={shown.index}", token="")

    s1.settings["acl"]["enforce"] = True
    s1.reload()
    cluster.advance(2)
    s1.register("payroll", 5433)
    assert waiting.wait().json == []
    for _ in "while it runs", "after a restart without servers":
        assert not c1.http("GET", "health/service/payroll", token="").json
        assert c1.dns("payroll.service").values == []
        assert c1.get("health/service/payroll")
        c1.register("payroll", 5434)
        s1.kill()
        c1.restart()
        cluster.advance(30)
