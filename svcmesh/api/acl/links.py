"""Parsing and rendering of the policies, roles and identities linked to a role or token."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.acl.records import NodeIdentity, Policy, Role, ServiceIdentity, TemplatedPolicy, Token
from svcmesh.acl.templates import IDENTITY, TEMPLATES, template_problem
from svcmesh.api.common.store_reads import uuid_problem
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.net.http.messages import ApiError
from svcmesh.store.state.acl_component import AclComponent

INVALID_NAME: Final = "has an invalid name. Only alphanumeric characters, '-' and '_' are allowed"


class Link(Struct, frozen=True):
    """A reference to a policy or role, by ID or by name."""

    id: str
    name: str


class Grants(Struct, frozen=True):
    """The policies, roles and identities that a request assigns to a role or token."""

    policies: tuple[Link, ...]
    roles: tuple[Link, ...]
    services: tuple[ServiceIdentity, ...]
    nodes: tuple[NodeIdentity, ...]
    templates: tuple[TemplatedPolicy, ...]


def read_grants(fields: JsonFields, holder: str, *, is_local: bool = False) -> Grants:
    """Parse the linked policies, roles and identities from a request body.

    `holder` is "role" or "token". `is_local` marks a token that is valid in this datacenter only.

    Raises:
        ApiError: 500 with Consul's message if an identity is invalid.
        FieldError: A field has the wrong type.
    """
    return Grants(
        _links(fields, "Policies"),
        _links(fields, "Roles") if holder == "token" else (),
        _services(fields, holder, is_local=is_local),
        _nodes(fields, holder),
        _templates(fields, holder, is_local=is_local),
    )


def with_grants[H: (Role, Token)](acls: AclComponent, holder: H, grants: Grants) -> H:
    """Return a copy of a role or token with its links and identities replaced by `grants`.

    Raises:
        ApiError: 500 if a linked policy or role does not exist.
    """
    found: dict[str, object] = {"policies": _find(acls, Policy, grants.policies)}
    if isinstance(holder, Token):
        found["roles"] = _find(acls, Role, grants.roles)
    return replace(
        holder, services=grants.services, nodes=grants.nodes, templates=grants.templates, **found
    )


def _find[K: (Policy, Role)](
    acls: AclComponent, kind: type[K], links: Iterable[Link]
) -> tuple[str, ...]:
    found: dict[str, None] = {}
    name_of_kind = kind.__name__.lower()
    for link in links:
        if link.id and (problem := uuid_problem(link.id)):
            raise ApiError(
                500,
                f'Error looking up {name_of_kind} for id "{link.id}": failed acl {name_of_kind} '
                f"lookup: index error: {problem}",
            )
        record = acls.get(kind, link.id) if link.id else acls.named(kind, link.name)
        if record is None:
            by = f'ID "{link.id}"' if link.id else f'name "{link.name}"'
            raise ApiError(500, f"No such ACL {name_of_kind} with {by}")
        found[record.id] = None
    return tuple(found)


def grants_json(acls: AclComponent, holder: Role | Token) -> dict[str, object]:
    """Render the policies, roles and identities of a role or token, omitting empty lists."""
    roles = holder.roles if isinstance(holder, Token) else ()
    fields = {
        "Policies": [
            {"ID": policy.id, "Name": policy.name} for policy in acls.known(Policy, holder.policies)
        ],
        "Roles": [{"ID": role.id, "Name": role.name} for role in acls.known(Role, roles)],
        "ServiceIdentities": [
            {
                "ServiceName": identity.service,
                **({"Datacenters": identity.datacenters} if identity.datacenters else {}),
            }
            for identity in holder.services
        ],
        "NodeIdentities": [
            {"NodeName": identity.node, "Datacenter": identity.datacenter}
            for identity in holder.nodes
        ],
        "TemplatedPolicies": [_template_json(use) for use in holder.templates],
    }
    return {name: value for name, value in fields.items() if value}


def read_variable(fields: JsonFields, key: str) -> str:
    """Return the `Name` variable of a templated policy from the object in field `key`, or ""."""
    variables = fields.nested(key)
    if variables is None:
        return ""
    name = variables.string("Name")
    variables.finish()
    return name


def _template_json(use: TemplatedPolicy) -> dict[str, object]:
    template = TEMPLATES.get(use.template)
    fields = {
        "TemplateID": template and template.id,
        "TemplateName": use.template,
        "TemplateVariables": use.variable and {"name": use.variable},
        "Datacenters": use.datacenters,
    }
    return {name: value for name, value in fields.items() if value}


def _links(fields: JsonFields, key: str) -> tuple[Link, ...]:
    links = []
    for link in fields.nested_list(key):
        if link is None:
            links.append(Link("", ""))
        else:
            links.append(Link(link.string("ID"), link.string("Name")))
            link.finish()
    return tuple(links)


def _services(fields: JsonFields, holder: str, *, is_local: bool) -> tuple[ServiceIdentity, ...]:
    found: dict[str, tuple[str, ...]] = {}
    for given in fields.nested_list("ServiceIdentities"):
        if given is None:
            continue
        name, datacenters = given.string("ServiceName"), given.strings("Datacenters")
        given.finish()
        if not name:
            raise ApiError(
                500, f"Service identity is missing the service name field on this {holder}"
            )
        if is_local and datacenters:
            text = "cannot specify a list of datacenters on a local token"
            raise ApiError(500, f'Service identity "{name}" {text}')
        if not IDENTITY.fullmatch(name):
            raise ApiError(500, f'Service identity "{name}" {INVALID_NAME}')
        found[name] = _merged(found.get(name), datacenters)
    return tuple(ServiceIdentity(*pair) for pair in found.items())


def _templates(fields: JsonFields, holder: str, *, is_local: bool) -> tuple[TemplatedPolicy, ...]:
    found: dict[tuple[str, str], tuple[str, ...]] = {}
    for given in fields.nested_list("TemplatedPolicies"):
        if given is None:
            continue
        name, id_ = given.string("TemplateName"), given.string("TemplateID")
        variable = read_variable(given, "TemplateVariables")
        datacenters = given.strings("Datacenters")
        given.finish()
        if not name:
            raise ApiError(500, f"Templated policy is missing the TemplateName on this {holder}")
        if problem := template_problem(name, variable):
            raise ApiError(500, f"Invalid TemplatedPolicies: {problem}")
        if id_ not in ("", TEMPLATES[name].id):
            raise ApiError(500, f'Templated policy "{name}" does not have the TemplateID "{id_}"')
        if is_local and datacenters:
            text = "cannot specify a list of datacenters on a local token"
            raise ApiError(500, f'Templated policy "{name}" {text}')
        found[name, variable] = _merged(found.get((name, variable)), datacenters)
    return tuple(TemplatedPolicy(*key, datacenters) for key, datacenters in found.items())


def _merged(before: tuple[str, ...] | None, datacenters: tuple[str, ...]) -> tuple[str, ...]:
    """Merge the datacenter lists of two entries for the same identity or templated policy.

    `before` is None if there is no earlier entry. An empty list means all datacenters.
    """
    if before is None or before == datacenters:
        return datacenters
    return tuple(sorted({*before, *datacenters})) if before and datacenters else ()


def _nodes(fields: JsonFields, holder: str) -> tuple[NodeIdentity, ...]:
    found: dict[NodeIdentity, None] = {}
    for given in fields.nested_list("NodeIdentities"):
        if given is None:
            continue
        identity = NodeIdentity(given.string("NodeName"), given.string("Datacenter"))
        given.finish()
        if not identity.node:
            raise ApiError(500, f"Node identity is missing the node name field on this {holder}")
        if not identity.datacenter:
            raise ApiError(500, f"Node identity is missing the datacenter field on this {holder}")
        if not IDENTITY.fullmatch(identity.node):
            raise ApiError(500, f'Node identity "{identity.node}" {INVALID_NAME}')
        found[identity] = None
    return tuple(found)
