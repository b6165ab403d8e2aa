"""Under a default policy, `svcmesh routing` changes a name's failover only on request."""

import pytest

from svcmesh.catalog.readiness import Doubt
from svcmesh.routing.definition import parse_policy, policy_json

DEFAULT = {"NearestN": 1, "Failover": ["*.service.dc2"]}
CANARY = "-target=canary.web=5 -target=web=95"
ZONE = {"Prefer": "zone"}


def serve(api, own, default=DEFAULT):
    """Serve the default and the policy of `web`, each from its fields. None means no policy."""
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    if default is not None:
        api.answer("/v1/routing/%2A", policy_json(parse_policy("*", default)))
    if own is None and default is not None:
        api.then("/v1/routing/web", "not found", status=404)
    api.then("/v1/routing/web", policy_json(parse_policy("web", own or {})))


def writes(api):
    return [one for one in api.requests if one.method != "GET"]


@pytest.mark.parametrize(
    ("own", "flags", "failover", "nearest"),
    [
        (None, CANARY, ["web.service.dc2"], 1),
        (None, f"{CANARY} -force", ["web.service.dc2"], 1),
        (None, f"{CANARY} -failover=web", ["web", "web.service.dc2"], 1),
        ({"NearestN": 3, "Failover": ["old"]}, CANARY, [], 3),
        ({}, CANARY, [], None),
        (None, f"{CANARY} -nearest=0", [], 0),
        (None, f"{CANARY} -failover=web.service.dc3", ["web.service.dc3"], None),
        (None, "", [], None),
        (None, "-prefer=zone -force", [], None),
        ({"NearestN": 1}, "-target=primary.web", [], None),
    ],
)
def test_only_a_canary_gets_the_present_failover(run, api, own, flags, failover, nearest):
    serve(api, own)
    result = run("routing", "set", *flags.split(), "web")
    [put] = writes(api)
    assert (put.body["Failover"], put.body["NearestN"]) == (failover, nearest)
    assert ("web keeps its failover" in result.err) == bool(nearest)


@pytest.mark.parametrize(
    "flags",
    [
        "-prefer=zone",
        "-target=primary.web",
        "-target=web -target=canary.new",
        "-target=web.service.dc1",
        "-target=web -target=web.service.dc2=0",
        f"{CANARY} -min-healthy=2",
        f"{CANARY} -fail-open",
    ],
)
def test_first_policy_that_would_end_the_failover_is_refused(run, api, flags):
    serve(api, None)
    result = run("routing", "set", *flags.split(), "web")
    assert (result.status, writes(api)) == (1, [])
    assert "add -failover=web.service.dc2 -nearest=1. To keep web local" in result.err


@pytest.mark.parametrize(
    ("own", "default", "flags", "method", "note"),
    [
        (ZONE, DEFAULT, "", "PUT", "web stays in this datacenter"),
        (ZONE, DEFAULT, "-force", "DELETE", "web now fails over"),
        ({}, DEFAULT, "", "DELETE", "web now fails over by the default policy."),
        ({}, {"Targets": [{"Name": "*.service.dc2"}]}, "", "DELETE", "also moves its traffic"),
        ({"NearestN": 1, **ZONE}, DEFAULT, "", "DELETE", ""),
        (ZONE, {}, "", "DELETE", ""),
        (ZONE, None, "", "DELETE", ""),
    ],
)
def test_delete_keeps_a_local_name_local(run, api, own, default, flags, method, note):
    serve(api, own, default)
    if method == "DELETE":
        # The command reads the policy before it deletes it, and twice under a default.
        api.answers["/v1/routing/web"] *= 2 if default else 1
        api.then("/v1/routing/web", "")
    result = run("routing", "delete", *flags.split(), "web")
    assert [(one.method, one.body or None) for one in writes(api)] == [(method, None)]
    assert note in result.err if note else not result.err


@pytest.mark.parametrize("command", ["delete", f"set {CANARY}"])
@pytest.mark.parametrize(
    ("error", "flags", "is_written"),
    [("failed", "", False), ("failed", "-force", True), (Doubt.ALONE.value, "", True)],
)
def test_unreadable_default_stops_a_change_unless_the_agent_has_none(
    run, api, command, error, flags, is_written
):
    serve(api, ZONE)
    api.answer("/v1/routing/%2A", error, status=500)
    run("routing", *command.split(), *flags.split(), "web")
    assert bool(writes(api)) == is_written
