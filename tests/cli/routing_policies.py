"""Routing policies for the stub API, and changes to them."""

from svcmesh.routing.definition import parse_policy, policy_json
from tests.cli.conftest import StubApi

POLICY_CHANGES = [
    ("a=1, b=9, fail-open", "a=5, b=9, fail-open", "a=1 → a=5"),
    ("a=1, b=9", "a=1, b=9, failover c", "adds failover c"),
    ("prefer zone, fail-open", "prefer zone", "drops fail-open"),
    (
        "failover a, failover b, weighted",
        "failover b, failover a, weighted",
        "failover a, failover b → failover b, failover a",
    ),
    ("a=1, …", "a=2, …", "a=1 → a=2"),
    ("…", "…", "changed"),
    ("", "a=1, b=9", "none → a=1, b=9"),
    ("a=1, b=9", "", "a=1, b=9 → none"),
]


def serve_policy(api: StubApi, *targets: str, **status: object) -> None:
    policy = parse_policy("web", {"Targets": [{"Name": name} for name in targets]})
    api.answer("/v1/routing/web", policy_json(policy) | {"Step": "targets", "Stages": []} | status)
    api.answer("/v1/catalog/service/web", [{"Node": "n1"}])
