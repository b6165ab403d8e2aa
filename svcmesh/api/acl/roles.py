"""`/v1/acl/roles` and `/v1/acl/role/...`."""

from functools import partial
from uuid import uuid4

from msgspec.structs import replace

from svcmesh.acl.records import Role
from svcmesh.api.acl import records
from svcmesh.api.acl.links import grants_json, read_grants, with_grants
from svcmesh.api.components import Call
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.state.acl_component import AclComponent


async def list_roles(call: Call) -> Response:
    """List the ACL roles, optionally only those linked to `?policy=`."""
    acls = await records.read(call)
    policy = call.param("policy")
    roles = [role for role in acls.all(Role) if not policy or policy.lower() in role.policies]
    return await records.read_response(call, acls, Rows(roles, partial(role_json, acls)))


async def get_role(call: Call) -> Response:
    """Return the ACL role whose ID is in the path."""
    acls = await records.read(call)
    return await _role_response(call, acls, acls.get(Role, records.id_in_path(call, "role")))


async def get_role_by_name(call: Call) -> Response:
    """Return the ACL role named in the path."""
    acls = await records.read(call)
    return await _role_response(call, acls, acls.named(Role, records.in_path(call, "role Name")))


async def put_role(call: Call) -> Response:
    """Create an ACL role, or replace the one whose ID is in the path, clearing omitted fields."""
    fields = await read_fields(call.request, failed="Bad request: Role decoding failed")
    id_, name, description = (fields.string(key) for key in ("ID", "Name", "Description"))
    grants = read_grants(fields, "role")
    records.finish(fields)
    if id_ and id_.lower() != call.rest.lower():
        raise ApiError(400, "Bad request: Role ID in URL and payload do not match")
    records.check_name("Role", name)

    def compose(acls: AclComponent) -> Role:
        before = (
            acls.get(Role, records.check_id("role", call.rest))
            if call.rest
            else Role(str(uuid4()), name)
        )
        if before is None:
            raise ApiError(500, f"cannot find role {call.rest}")
        return with_grants(acls, replace(before, name=name, description=description), grants)

    acls, role = await records.write(call, compose)
    return await json_response(call, role_json(acls, role))


async def delete_role(call: Call) -> Response:
    """Delete an ACL role. Tokens that link to it remain, without its permissions."""
    return await records.delete(call, "role", records.id_in_path(call, "role"))


async def _role_response(call: Call, acls: AclComponent, role: Role | None) -> Response:
    return await records.read_response(
        call, acls, role_json(acls, records.found(acls, "role", role))
    )


def role_json(acls: AclComponent, role: Role) -> dict[str, object]:
    """Render a role as JSON."""
    return {
        "ID": role.id,
        "Name": role.name,
        "Description": role.description,
        **grants_json(acls, role),
        "Hash": role.hash,
        "CreateIndex": role.create_index,
        "ModifyIndex": role.modify_index,
    }
