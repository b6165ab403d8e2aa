"""Withdrawals on a host whose disk hangs, and external writes after a wrong clock."""

import pytest

WEB = {"Name": "web", "Port": 80}
PASSING = {"TTL": "1h", "Status": "passing"}
REGISTER = "agent/service/register", WEB | {"Check": PASSING, "Connect": {"SidecarService": {}}}
ADD_CHECK = "agent/check/register", {"Name": "new", "ServiceID": "web", **PASSING}
DEREGISTER = ("agent/service/deregister/web",)
MAINTAIN = ("agent/service/maintenance/web?enable=true",)
RESUME = ("agent/service/maintenance/web?enable=false",)
MAINTENANCE = "_service_maintenance:web"


def send_while_disk_hangs(cluster, node, requests):
    """Send the requests in order, and return whether web was in DNS before any was saved."""
    cluster.advance(3)
    normal_s, node.sync_s = node.sync_s, 8
    pending = []
    for request in requests:
        pending.append(node.begin("PUT", *request))
        cluster.advance(0.2)
    was_in_dns = bool(node.dns("web.service").values)
    node.sync_s = normal_s
    assert [one.wait(30).status for one in pending] == [200] * len(requests)
    return was_in_dns


@pytest.mark.parametrize(
    ("requests", "services", "checks"),
    [
        ([("agent/service/register", WEB), MAINTAIN], ["web"], [MAINTENANCE]),
        ([MAINTAIN, RESUME, RESUME, MAINTAIN], ["web"], [MAINTENANCE]),
        ([REGISTER, REGISTER, DEREGISTER], [], []),
        ([REGISTER, DEREGISTER, ("agent/service/register", WEB)], ["web"], []),
        ([ADD_CHECK, DEREGISTER, ("agent/service/register", WEB)], ["web"], []),
    ],
)
def test_withdrawal_overtakes_requests_that_wait_for_the_disk_and_is_not_undone(
    cluster, requests, services, checks
):
    [s1] = cluster.start("s1")
    s1.put("agent/service/register", WEB)
    assert not send_while_disk_hangs(cluster, s1, requests)
    assert ([*s1.get("agent/services")], [*s1.get("agent/checks")]) == (services, checks)
    s1.kill()
    s1.start()
    assert ([*s1.get("agent/services")], [*s1.get("agent/checks")]) == (services, checks)


def register(node, name, address):
    check = {"Name": "up", "ServiceID": name, "Status": "passing"}
    body = {"Node": name, "Address": address, "Service": {"Service": name}, "Check": check}
    node.put("catalog/register", body)


def test_write_with_a_future_timestamp_decides_no_conflict_of_another_node(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.clock_offset_s = 86_400
    register(c1, "other", "10.9.0.9")
    c1.clock_offset_s = 0
    cluster.isolate(c1)
    for node, address in ((c1, "10.9.0.1"), (c1, "10.9.0.1"), (s1, "10.9.0.2")):
        register(node, "db", address)
        cluster.advance(1)
    cluster.heal()
    cluster.advance(15)
    assert [[*node.dns("db.service", "A").values] for node in (s1, c1)] == [["10.9.0.2"]] * 2


@pytest.mark.parametrize("deleted", [None, {}, {"ServiceID": "db"}])
def test_node_with_future_timestamps_can_be_changed_and_deleted(cluster, deleted):
    s1, c1 = cluster.start("s1 c1")
    c1.clock_offset_s = 86_400
    c1.put("catalog/register", {"Node": "db", "Address": "10.9.0.1", "Service": {"Service": "db"}})
    if deleted is not None:
        c1.put("catalog/deregister", {"Node": "db", **deleted})
    register(s1, "db", "10.9.0.2")
    cluster.advance(6)
    [found] = c1.get("health/service/db")
    assert (found["Node"]["Address"], len(found["Checks"])) == ("10.9.0.2", 1)
    s1.put("catalog/deregister", {"Node": "db"})
    cluster.advance(6)
    assert c1.get("catalog/node/db") is None
