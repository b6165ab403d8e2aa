"""A secondary datacenter that has never replicated ACLs does not present its store as the truth."""

from uuid import uuid4

import pytest

from svcmesh.acl.records import ANONYMOUS
from tests.simulation.clients import SERVFAIL

pytestmark = pytest.mark.slow

WEB, FOUND = [{"name": "web", "port": 80}], ("NOERROR", [80])
RECOVERY = str(uuid4())


def start_without_replication_token(cluster, **acl):
    [s1] = cluster.start("s1", secure=True, services=WEB)
    tokens = {"replication": "", "agent_master": RECOVERY}
    t1, d1 = cluster.add("t1 d1", acl={"tokens": tokens, **acl})
    for node in t1, d1:
        cluster.security.configure(node)
        node.settings |= {"verify_incoming": False, "auto_encrypt": {}}
    t1.settings["services"] = WEB
    t1.start()
    d1.start()
    cluster.advance(20)
    return s1, t1, d1


def test_errors_and_doctor_name_the_replication_and_nothing_is_permitted(cluster):
    s1, t1, d1 = start_without_replication_token(cluster)

    for node in s1, t1, d1:
        assert node.dns("web.service.dc2") == SERVFAIL
        assert node.dns("web.service.dc1") == FOUND
        assert node.http("GET", "health/service/web?dc=dc1", token="").json
        assert "never" in node.get("agent/doctor")["Summary"]
        for token in node.token, "", str(uuid4()):
            for method, path in ("GET", "health/service/web"), ("PUT", "kv/color"):
                response = node.http(method, f"{path}?dc=dc2", token=token)
                assert response.status == 500
                assert "dc1 yet: acl.tokens.replication is missing" in response.text

    assert (
        t1.http("PUT", "agent/token/replication", {"Token": s1.token}, token=RECOVERY).status == 200
    )
    cluster.wait_until(lambda: all(node.dns("web.service.dc2") == FOUND for node in (s1, t1, d1)))
    assert d1.http("GET", "agent/self", token=str(uuid4())).status == 403
    cluster.wait_until(lambda: s1.doctor() == [])


@pytest.mark.parametrize("acl", [{"default_policy": "allow"}, {"enforce": False}], ids=str)
def test_lookups_that_need_no_policy_still_work(cluster, acl):
    for node in start_without_replication_token(cluster, **acl):
        assert node.dns("web.service.dc2") == FOUND
        assert node.http("GET", "health/service/web?dc=dc2", token="").json


def test_replica_works_without_the_primary_after_a_restart_or_restore_and_on_a_new_server(cluster):
    s1, t1 = cluster.start("s1 t1", secure=True, services=WEB)
    s1.power_off()

    def works(node):
        unknown = node.http("GET", "agent/self", token=str(uuid4()))
        return (node.dns("web.service"), unknown.status) == (FOUND, 403)

    t1.restart()
    cluster.wait_until(lambda: works(t1), within_s=10)
    t1.put("snapshot", t1.http("GET", "snapshot").body)
    assert works(t1)
    [t2] = cluster.add("t2")
    cluster.security.enroll(t2)
    t2.start()
    cluster.wait_until(lambda: works(t2))


@pytest.mark.parametrize("holder", [None, "new token", "anonymous token"])
def test_tokens_from_before_a_rename_work_but_do_not_count_as_replicated(cluster, holder):
    [s1] = cluster.start("s1", secure=True)
    [t1] = cluster.add("t1", services=WEB, acl={"tokens": {"replication": ""}})
    cluster.security.configure(t1)
    correct, own = t1.settings, str(uuid4())
    acl = correct["acl"] | {"tokens": {"master": own}}
    t1.settings = correct | {"datacenter": "dc1", "retry_join_wan": [], "acl": acl}
    t1.start()
    cluster.advance(5)
    if holder:
        path = "acl/token" if holder == "new token" else f"acl/token/{ANONYMOUS}"
        body = {"ServiceIdentities": [{"ServiceName": "web"}]}
        assert t1.http("PUT", path, body, token=own).status == 200
    t1.stop()
    t1.settings = correct
    t1.start()
    cluster.advance(20)

    assert t1.dns("web.service") == (FOUND if holder == "anonymous token" else SERVFAIL)
    assert "not been replicated" in t1.http("GET", "agent/self", token=s1.token).text
    assert "never been replicated" in t1.get("agent/doctor")["Summary"]
    assert t1.http("GET", "agent/self", token=own).status == 200

    t1.http("PUT", "agent/token/replication", {"Token": s1.token}, token=own)
    cluster.wait_until(lambda: t1.http("GET", "agent/self", token=own).status == 403)
    assert t1.dns("web.service") == FOUND


def test_doctor_reports_a_replication_token_without_operator_until_its_advice_is_followed(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)
    path = f"acl/policy/{s1.get('acl/policy/name/replication')['ID']}"

    s1.put(path, {"Name": "replication", "Rules": 'acl = "write"'})
    cluster.wait_until(t1.doctor, within_s=400)
    for node in t1, d1:
        [problem] = node.get("agent/doctor")["Details"]
        assert problem["Severity"] == "degraded"
        assert 'add operator = "write"' in problem["Advice"]

    s1.put(path, {"Name": "replication", "Rules": 'acl = "write" operator = "write"'})
    cluster.wait_until(lambda: t1.doctor() == d1.doctor() == [], within_s=15)

    s1.power_off()
    cluster.advance(60)
    assert "service mesh" not in str(t1.doctor())
