"""`/v1/acl/templated-policies` and `/v1/acl/templated-policy/...`: read and preview templates."""

import json
from hashlib import blake2b
from typing import Final

from svcmesh.acl.records import Policy, Role, TemplatedPolicy, Token
from svcmesh.acl.templates import (
    IDENTITY,
    NODE_TEMPLATE,
    SERVICE_TEMPLATE,
    TEMPLATES,
    Template,
    template_problem,
)
from svcmesh.api.acl import records
from svcmesh.api.acl.policies import policy_json
from svcmesh.api.components import Call
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response

_SCHEMA: Final = json.dumps({
    "type": "object",
    "properties": {"name": {"type": "string", "pattern": f"^{IDENTITY.pattern}$"}},
    "required": ["name"],
})  # fmt: skip


async def list_templates(call: Call) -> Response:
    """Return all built-in templated policies, keyed by name."""
    return await json_response(call, {name: _json(TEMPLATES[name]) for name in sorted(TEMPLATES)})


async def get_template(call: Call) -> Response:
    """Return the templated policy named in the path."""
    return await json_response(call, _json(_template_in_path(call)))


async def preview(call: Call) -> Response:
    """Return the policy that a template yields for the variables in the body. Store nothing."""
    template = _template_in_path(call)
    fields = await records.read_optional_body(call, "Failed to decode request body")
    variable = fields.string("Name")
    fields.finish()
    if problem := template_problem(template.name, variable):
        raise ApiError(400, f"Bad request: {problem}")
    policy = _synthetic_policy(TemplatedPolicy(template.name, variable))
    return await json_response(call, policy_json(policy))


def synthetic_policies(holder: Role | Token) -> list[Policy]:
    """Return the policies that a role or token has through identities and templated policies."""
    uses = (
        *(
            TemplatedPolicy(SERVICE_TEMPLATE.name, s.service, s.datacenters)
            for s in holder.services
        ),
        *(TemplatedPolicy(NODE_TEMPLATE.name, n.node, (n.datacenter,)) for n in holder.nodes),
        *holder.templates,
    )
    return [_synthetic_policy(use) for use in uses if use.template in TEMPLATES]


def _synthetic_policy(use: TemplatedPolicy) -> Policy:
    text = TEMPLATES[use.template].render(use.variable)
    id_ = blake2b(text.encode(), digest_size=16).hexdigest()
    description = f"synthetic policy generated from templated policy: {use.template}"
    return Policy(id_, f"synthetic-policy-{id_}", description, text, use.datacenters)


def _template_in_path(call: Call) -> Template:
    name = records.in_path(call, "templated policy Name")
    if name not in TEMPLATES:
        raise ApiError(404, f"ACL not found: {template_problem(name, '')}")
    return TEMPLATES[name]


def _json(template: Template) -> dict[str, object]:
    return {
        "TemplateName": template.name,
        "Schema": _SCHEMA if template.has_variable else "",
        "Template": template.render(),
        "Description": template.description,
    }
