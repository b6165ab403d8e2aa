"""A server's own writes, such as creating the CA, need no extra permission from the caller."""

import pytest

from tests.simulation.scenarios.acl_tokens import new_token
from tests.simulation.security import Security
from tests.svcmesh.api.secured import METHOD, signed

LEAF = "agent/connect/ca/leaf/web"


def start_servers(cluster):
    """Return a leader and a follower with ACLs and TLS, which have not created a CA yet."""
    security = Security(cluster)
    s1, s2, _ = hosts = cluster.add("s1 s2 c1")
    for host in hosts:
        security.configure(host)
    s1.start()
    s2.start()
    secret = {"BootstrapSecret": security.management_token}
    cluster.wait_until(lambda: s1.http("PUT", "acl/bootstrap", secret).status == 200)
    cluster.advance(10)
    leader = cluster.leader()
    return leader, s2 if leader is s1 else s1


def test_first_client_gets_its_certificate_from_a_follower(cluster):
    (leader, _), c1 = start_servers(cluster), cluster["c1"]
    c1.settings["acl"]["tokens"]["agent"] = new_token(leader, 'node "c1" { policy = "write" }')
    cluster.cut(c1, leader)
    c1.start()
    cluster.wait_until(lambda: "obtained a certificate" in str(cluster.log.lines))
    assert "acl:write" not in str(cluster.log.lines)


@pytest.mark.parametrize(
    ("path", "rules"),
    [
        (LEAF, 'service "web" { policy = "write" }'),
        ("agent/connect/ca/roots", ""),
        ("connect/ca/roots?stale", ""),
        ("connect/ca/configuration", 'operator = "read"'),
    ],
)
def test_first_request_that_needs_the_ca_works_on_a_follower(cluster, path, rules):
    leader, follower = start_servers(cluster)
    follower.token = new_token(leader, rules)
    assert follower.http("GET", "agent/connect/ca/leaf/db").status == 403
    assert follower.get(path)
    assert follower.http("PUT", "connect/ca/configuration", {}).status == 403


def test_login_and_logout_need_no_permission_on_a_follower(cluster):
    leader, follower = start_servers(cluster)
    leader.put("acl/auth-method", METHOD)
    leader.put("acl/binding-rule", {"AuthMethod": "people", "BindType": "service", "BindName": "a"})
    follower.token = ""
    login = {"AuthMethod": "people", "BearerToken": signed(exp=4e9)}
    follower.token = follower.post("acl/login", login)["SecretID"]
    follower.post("acl/logout")
    assert follower.http("GET", "acl/token/self").status == 403
