"""`?cas` on a prepared query, which any agent can otherwise write without the leader."""

import pytest

QUERY = {"Name": "q", "Service": {"Service": "web"}}


def create(agent, **fields):
    return f"query/{agent.http('POST', 'query', QUERY | fields).json['ID']}"


def save(agent, path, read, service):
    """Write back the query that was `read` with another service, if it is unchanged."""
    return agent.http("PUT", f"{path}?cas={read['Hash']}", read | {"Service": {"Service": service}})


def test_only_the_first_of_two_writes_based_on_one_version_succeeds(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    path = create(s1)
    cluster.advance(1)
    assert "Hash" not in c1.get(path)[0]
    (first,), (second,) = c1.get(f"{path}?cas"), c2.get(f"{path}?cas")
    assert save(c1, path, first, "shop").status == 200
    refused = save(c2, path, second, "cart")
    cluster.advance(1)
    (stored,) = c2.get(f"{path}?cas")
    assert (refused.status, refused.text.split()[-1]) == (409, stored["Hash"])
    assert stored["Service"]["Service"] == "shop"
    assert save(s1, path, stored, "cart").status == 200


def test_deletion_removes_only_the_version_that_was_read(cluster):
    s1, c1 = cluster.start("s1 c1")
    path = create(s1)
    (first,) = s1.get(f"{path}?cas")
    assert save(s1, path, first, "shop").status == 200
    assert c1.http("DELETE", f"{path}?cas={first['Hash']}").status == 409
    (second,) = s1.get(f"{path}?cas")
    assert c1.http("DELETE", f"{path}?cas={second['Hash']}").status == 200
    assert s1.get("query") == []


def test_only_one_of_two_simultaneous_writes_on_different_agents_succeeds(cluster):
    s1, *clients = cluster.start("s1 c1 c2")
    path = create(s1)
    cluster.advance(1)
    target = f"{path}?cas={s1.get(f'{path}?cas')[0]['Hash']}"
    writes = [
        client.begin("PUT", target, QUERY | {"Service": {"Service": client.name}})
        for client in clients
    ]
    assert sorted(write.wait().status for write in writes) == [200, 409]


@pytest.mark.parametrize("outage_s", [0.5, 30])
def test_query_is_compared_on_the_agent_itself_without_a_leader(cluster, outage_s):
    s1, c1 = cluster.start("s1 c1")
    path = create(s1)
    cluster.advance(1)
    s1.power_off()
    cluster.advance(outage_s)
    (read,) = c1.get(f"{path}?cas")
    assert [save(c1, path, read, name).status for name in ("shop", "cart")] == [200, 409]


@pytest.mark.slow
def test_hash_covers_the_token_of_a_query_only_if_the_caller_can_read_it(cluster):
    (s1,) = cluster.start("s1", secure=True)
    policy = s1.put("acl/policy", {"Name": "q", "Rules": 'query "q" { policy = "read" }'})
    old, new = (s1.put("acl/token", {"Policies": [{"ID": policy["ID"]}]}) for _ in range(2))
    path = create(s1, Token=old["SecretID"])

    def hashes():
        narrow = s1.http("GET", f"{path}?cas", token=old["SecretID"]).json
        return s1.get(f"{path}?cas")[0]["Hash"], narrow[0]["Hash"]

    before = hashes()
    s1.put(path, QUERY | {"Token": new["SecretID"]})
    assert [one == other for one, other in zip(before, hashes(), strict=True)] == [False, True]
