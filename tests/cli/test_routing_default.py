"""The preview and the warnings of `svcmesh routing set` for a default that moves traffic."""

import pytest

from svcmesh.routing.definition import parse_policy, policy_json

AWAY = "-target=*.service.dc2"
TARGETS = [{"Name": "*", "Weight": 95}, {"Name": "*.service.dc2", "Weight": 5}]
OLD = "agents older than 2.2 keep their local instances until those stop: "


def member(name, version, status=1):
    return {"Name": name, "Status": status, "Tags": {"svcmesh": version}}


def serve(api, default, *services):
    """Serve the policies `*` and `db`, and the responses for the lists of services, in order."""
    api.answer(
        "/v1/routing", [policy_json(parse_policy(*one)) for one in (("*", default), ("db", {}))]
    )
    api.answer("/v1/routing/%2A", policy_json(parse_policy("*", {"Targets": TARGETS})))
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    api.answer("/v1/agent/members", [member("new", "2.2.0")])
    for found in services or ([],):
        api.then("/v1/catalog/services", found)


def has_written(api):
    return any(one.method == "PUT" for one in api.requests)


def test_new_datacenter_gives_a_preview_and_writes_nothing(run, api):
    here, there = ("Web", "db", "solo", "consul"), ("WEB", "db", "consul", "far")
    serve(api, {"NearestN": 1}, *({name: [] for name in names} for names in (here, there)))
    result = run("routing", "set", AWAY, "*")
    assert (result.status, has_written(api)) == (1, False)
    assert [" ".join(line.split()) for line in result.err.splitlines()[1:5]] == [
        "Web MOVES to dc2",
        "consul stays: the default does not apply to this name",
        "db keeps its own policy",
        "solo stays until it is registered in dc2",
    ]


def test_datacenter_that_cannot_be_asked_is_not_taken_for_an_empty_one(run, api):
    serve(api, {}, {"web": []})
    api.then("/v1/catalog/services", "No path to datacenter", status=500)
    result = run("routing", "set", AWAY, "*")
    assert ("Error listing the services of dc2" in result.err, has_written(api)) == (True, False)


@pytest.mark.parametrize(
    ("default", "flags", "is_written"),
    [
        ({}, f"{AWAY} -force", True),
        ({"Targets": TARGETS}, AWAY, True),
        ({}, f"-target=* {AWAY}=0", True),
        ({}, "-target=*.service.dc1", True),
        ({"Targets": TARGETS}, f"{AWAY} -target=*.service.dc3", False),
        ({"Failover": ["*.service.dc2"]}, AWAY, False),
    ],
)
def test_only_a_new_destination_needs_force(run, api, default, flags, is_written):
    serve(api, default, [] if is_written else {})
    run("routing", "set", *flags.split(), "*")
    assert has_written(api) == is_written


@pytest.mark.parametrize("flags", ["", "-force"])
def test_live_agents_that_do_not_follow_a_move_are_named(run, api, flags):
    serve(api, {}, [] if flags else {})
    assert OLD not in run("routing", "set", AWAY, *flags.split(), "*").err
    api.answer("/v1/agent/members", [member("old", "2.1.0"), member("left", "2.0.0", status=3)])
    assert f"{OLD}old\n" in run("routing", "set", AWAY, *flags.split(), "*").err


def test_warning_says_if_the_agents_could_not_be_checked(run, api):
    serve(api, {})
    assert f"{OLD}could not" in run("routing", "set", AWAY, "-force", "-datacenter=dc3", "*").err
    api.headers["X-Consul-Results-Filtered-By-ACLs"] = "true"
    assert f"{OLD}could not" in run("routing", "set", AWAY, "-force", "*").err


def test_rejection_by_an_older_agent_names_the_release(run, api):
    text = "Invalid routing policy: Targets: the default policy accepts only NearestN and Failover"
    api.answer("/v1/routing/%2A", text, status=400)
    assert "Moving traffic needs 2.2" in run("routing", "set", AWAY, "-force", "*").err
