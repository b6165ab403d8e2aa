"""The built-in policy templates, from which templated policies get their rules.

Service identities and node identities grant the rules of `builtin/service` and `builtin/node`.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from svcmesh.acl.authorizer import AccessLevel, Resource, Rule
from svcmesh.acl.records import RESERVED

IDENTITY: Final = re.compile(r"[a-z0-9]([a-z0-9_-]{0,254}[a-z0-9])?")
"""A valid service or node name in an identity or template variable."""
PLACEHOLDER: Final = "{{.Name}}"
"""Stands for the variable in a template's rules."""


class Template(NamedTuple):
    """A named set of rules with at most one variable, `name`."""

    name: str
    number: int
    """The last digits of the template's ID in Consul."""
    description: str
    grants: tuple[tuple[str, str | None, str], ...]
    """Each rule's keyword, resource name (None if the resource has no names) and access level."""

    @property
    def id(self) -> str:
        """The template's ID in Consul."""
        return f"{RESERVED}{self.number:02d}"

    @property
    def has_variable(self) -> bool:
        """Whether the rules depend on the variable."""
        return any(PLACEHOLDER in (name or "") for _, name, _ in self.grants)

    def variable_problem(self, variable: str) -> str | None:
        """Return why `variable` is not valid for this template, or None if it is."""
        if not self.has_variable:
            return 'it has no variables, but "name" is set' if variable else None
        if not variable:
            return 'the variable "name" is required'
        if IDENTITY.fullmatch(variable):
            return None
        return (
            f'the variable "name" is invalid: "{variable}". Expected at most 256 lowercase '
            "letters, digits, '-' and '_', with a letter or digit first and last"
        )

    def rules(self, variable: str, *, origin: str = "") -> tuple[Rule, ...]:
        """Return the rules for `variable`.

        `origin` names the source of the rules in diagnostics.
        """
        origin = origin or f"templated policy {self.name} {variable}".rstrip()
        return tuple(
            Rule(
                Resource(keyword.removesuffix("_prefix")),
                (name or "").replace(PLACEHOLDER, variable),
                keyword.endswith("_prefix"),
                AccessLevel[access.upper()],
                origin,
            )
            for keyword, name, access in self.grants
        )

    def render(self, variable: str = PLACEHOLDER) -> str:
        """Return the rules for `variable` in HCL."""
        blocks = (
            f'{keyword} = "{access}"'
            if name is None
            else f'{keyword} "{name}" {{\n\tpolicy = "{access}"\n}}'
            for keyword, name, access in self.grants
        )
        return "\n".join(blocks).replace(PLACEHOLDER, variable)


_READ_AGENTS: Final = ("agent_prefix", "", "read")
_READ_NODES: Final = ("node_prefix", "", "read")
_READ_SERVICES: Final = ("service_prefix", "", "read")
_WRITE_SERVICES: Final = ("service_prefix", "", "write")
_WRITE_OWN_SERVICE: Final = ("service", PLACEHOLDER, "write")

SERVICE_TEMPLATE: Final = Template(
    "builtin/service",
    3,
    "Register a service and its sidecar proxy, and discover all services and nodes.",
    (
        _WRITE_OWN_SERVICE,
        ("service", f"{PLACEHOLDER}-sidecar-proxy", "write"),
        _READ_SERVICES,
        _READ_NODES,
    ),
)
NODE_TEMPLATE: Final = Template(
    "builtin/node",
    4,
    "Register a node, and discover all services.",
    (("node", PLACEHOLDER, "write"), _READ_SERVICES),
)
TEMPLATES: Final[Mapping[str, Template]] = {
    template.name: template
    for template in (
        SERVICE_TEMPLATE,
        NODE_TEMPLATE,
        Template(
            "builtin/dns",
            5,
            "Answer DNS queries for all nodes, services and prepared queries.",
            (_READ_NODES, _READ_SERVICES, ("query_prefix", "", "read")),
        ),
        Template(
            "builtin/nomad-server",
            6,
            "Run a Nomad server: manage ACLs and services, and read agents and nodes.",
            (("acl", None, "write"), _READ_AGENTS, _READ_NODES, _WRITE_SERVICES),
        ),
        Template(
            "builtin/api-gateway",
            8,
            "Register an API gateway, and read the mesh, all services and all nodes.",
            (("mesh", None, "read"), _READ_NODES, _READ_SERVICES, _WRITE_OWN_SERVICE),
        ),
        Template(
            "builtin/nomad-client",
            9,
            "Run a Nomad client: manage services, and read agents, nodes and keys.",
            (_READ_AGENTS, _READ_NODES, _WRITE_SERVICES, ("key_prefix", "", "read")),
        ),
    )
}
"""All templates by name."""


def template_problem(name: str, variable: str) -> str | None:
    """Return why the template `name` cannot be used with `variable`, or None if it can."""
    template = TEMPLATES.get(name)
    if template is None:
        return f'no such templated policy "{name}": expected one of {", ".join(sorted(TEMPLATES))}'
    problem = template.variable_problem(variable)
    return problem and f'templated policy "{name}": {problem}'
