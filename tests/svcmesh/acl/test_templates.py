"""A policy template grants its documented rules, and accepts only a valid variable."""

import pytest

from svcmesh.acl.rules import parse_policy
from svcmesh.acl.templates import TEMPLATES, template_problem
from tests.svcmesh.api.acl_fakes import rules

GRANTS = {
    "builtin/service": "service:w:web service:w:web-sidecar-proxy service:r:* node:r:*",
    "builtin/node": "node:w:web service:r:*",
    "builtin/dns": "node:r:* service:r:* query:r:*",
    "builtin/nomad-server": "acl:w agent:r:* node:r:* service:w:*",
    "builtin/api-gateway": "mesh:r node:r:* service:r:* service:w:web",
    "builtin/nomad-client": "agent:r:* node:r:* service:w:* key:r:*",
}


@pytest.mark.parametrize("name", TEMPLATES)
def test_template_grants_exactly_the_rules_that_it_shows(name: str) -> None:
    template, expected = TEMPLATES[name], set(rules(GRANTS[name]))
    assert {rule._replace(policy="") for rule in template.rules("web")} == expected
    assert set(parse_policy(template.render("web")).rules) == expected


@pytest.mark.parametrize("name", [*TEMPLATES, "builtin/unknown"])
def test_variable_must_be_a_valid_name_and_is_required_only_if_the_rules_use_it(name: str) -> None:
    variables = ["", "web", "x" * 256, "x" * 257, "Web", "web-", 'a" {', "*"]
    accepted = [one for one in variables if template_problem(name, one) is None]
    if name not in GRANTS:
        assert accepted == []
    else:
        assert accepted == (variables[1:3] if "web" in GRANTS[name] else [""])
