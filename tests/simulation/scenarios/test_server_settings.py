"""Settings that only the servers have apply to requests through a client agent, as in Consul."""

import pytest


@pytest.mark.slow
def test_key_list_policy_of_the_servers_applies_on_a_client(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.put("kv/app/a", "x")
    tokens = {}
    for access in "read", "list":
        s1.put("acl/policy", {"Name": access, "Rules": f'key_prefix "" {{ policy = "{access}" }}'})
        tokens[access] = s1.put("acl/token", {"Policies": [{"Name": access}]})["SecretID"]

    for is_enabled, status in (True, 403), (False, 200):
        s1.settings["acl"]["enable_key_list_policy"] = is_enabled
        s1.restart()
        cluster.advance(10)
        assert c1.http("GET", "kv/app?recurse", token=tokens["read"]).status == status
        assert c1.http("GET", "kv/app/a", token=tokens["read"]).status == 200
        assert c1.http("GET", "kv/app?recurse", token=tokens["list"]).status == 200


def test_lower_session_ttl_min_of_the_servers_applies_on_a_client(cluster):
    [s1] = cluster.start("s1", session_ttl_min="2s")
    [c1] = cluster.start("c1")
    cluster.advance(2)

    def accepted():
        ttls = ("1s", "2s", "10s")
        return [one for one in ttls if c1.http("PUT", "session/create", {"TTL": one}).status == 200]

    assert accepted() == ["2s", "10s"]
    del s1.settings["session_ttl_min"]
    s1.reload()
    cluster.advance(2)
    assert accepted() == ["10s"]


@pytest.mark.slow
@pytest.mark.parametrize("has_policy", [True, False])
def test_starting_client_applies_the_list_policy_once_a_server_has_answered(cluster, has_policy):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.settings["acl"]["enable_key_list_policy"] = has_policy
    s1.restart()
    cluster.advance(10)
    s1.put("kv/app/unguessable", "x")
    s1.put("acl/policy", {"Name": "read", "Rules": 'key_prefix "" { policy = "read" }'})
    token = s1.put("acl/token", {"Policies": [{"Name": "read"}]})["SecretID"]
    assert c1.http("GET", "kv/app/unguessable", token=token).status == 200
    cluster.advance(5)
    c1.stop()
    s1.pause()
    c1.start()
    cluster.advance(3)

    paths = ["kv/?keys", "kv/?recurse", "kv/app/?folder", "agent/history"]
    requests = {path: c1.begin("GET", path, token=token) for path in paths}
    cluster.advance(0.5)
    s1.resume()
    responses = {path: request.wait() for path, request in requests.items()}
    listed = [path for path, response in responses.items() if "unguessable" in response.text]
    assert listed == ([] if has_policy else paths), str(responses)
