"""`/v1/acl/tokens` and `/v1/acl/token/...`."""

import time
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.denials import strict
from svcmesh.acl.records import ANONYMOUS, RESERVED, Policy, Role, Token
from svcmesh.acl.resolver import NOT_FOUND
from svcmesh.acl.templates import SERVICE_TEMPLATE
from svcmesh.api.acl import records
from svcmesh.api.acl.links import grants_json, read_grants, with_grants
from svcmesh.api.acl.policies import policy_json
from svcmesh.api.acl.roles import role_json
from svcmesh.api.acl.templates import synthetic_policies
from svcmesh.api.common.authorization import authorizer_of
from svcmesh.api.common.leader import forward_to_primary
from svcmesh.api.common.store_reads import uuid_problem
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import (
    duration_string,
    format_rfc3339_ns,
    parse_rfc3339_ns,
    rfc3339_offset_s,
)
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.state.acl_component import AclComponent

TTL_S_MIN: Final = 60
TTL_S_MAX: Final = 100 * 365 * 86_400
HIDDEN: Final = "<hidden>"
NO_EXTRA_FIELDS: Final[Mapping[str, object]] = MappingProxyType({})
CLONE: Final = "/clone"
NOT_CLONED: Final = (
    *("AccessorID", "SecretID", "Policies", "Roles", "ServiceIdentities", "NodeIdentities"),
    *("Local", "AuthMethod", "ExpirationTTL", "ExpirationTime", "CreateTime", "Rules"),
    "TemplatedPolicies",
)
"""Fields that a clone request may include but that are ignored."""
UNSUPPORTED: Final = {"token names": ("Name",)}
CANNOT_DELETE_SELF: Final = "Deletion of the request's authorization token is not permitted"


async def list_tokens(call: Call) -> Response:
    """List unexpired tokens without secrets, optionally by service, policy, role or auth method."""
    acls = await records.read(call)
    wall_ms = time.time_ns() // 1_000_000
    policy, role, method = (call.param(name) or "" for name in ("policy", "role", "authmethod"))
    if sum(map(bool, (policy, role, method))) > 1:
        raise ApiError(500, "can only filter by one of policy, role, or methodName at a time")
    service = (call.param("servicename") or "").lower()
    found = [
        token
        for token in acls.all(Token)
        if not token.is_expired(wall_ms=wall_ms)
        and (not policy or policy.lower() in token.policies)
        and (not role or role.lower() in token.roles)
        and (not method or method == token.auth_method)
        and (not service or _has_service(token, service))
    ]
    return await records.read_response(call, acls, Rows(found, partial(_json, acls, secret=None)))


async def get_token(call: Call) -> Response:
    """Return a token by accessor ID. Its secret ID is hidden unless the caller has acl:write."""
    acls = await records.read(call)
    token = _get_unexpired(acls, records.id_in_path(call, "token"))
    may_read_secret = strict(authorizer_of(call)).allows(Resource.ACL, AccessLevel.WRITE)
    secret = token.secret if may_read_secret else HIDDEN
    fields = _json(acls, token, secret=secret)
    if call.param("expanded") is not None:
        fields |= _expanded_json(call, acls, token)
    return await records.read_response(call, acls, fields)


async def get_own_token(call: Call) -> Response:
    """Return the token that the request was made with, including its secret ID."""
    acls = await records.read(call)
    token = own_token(call, acls)
    return await records.read_response(call, acls, _json(acls, token, secret=token.secret))


async def put_token(call: Call) -> Response:
    """Create a token, or update or clone the one whose accessor ID is in the path."""
    if call.rest.endswith(CLONE):
        return await _clone(call, call.rest.removesuffix(CLONE))
    if await _belongs_to_primary(call, call.rest):
        return await forward_to_primary(call)
    fields = await read_fields(call.request, failed="Bad request: Token decoding failed")
    accessor, secret = fields.string("AccessorID"), fields.string("SecretID")
    given = Token(
        accessor.lower(),
        secret,
        fields.string("Description"),
        is_local=fields.boolean("Local"),
        auth_method=fields.string("AuthMethod"),
        created_ns_utc=time.time_ns(),
        given_id="" if accessor == accessor.lower() else accessor,
    )
    given = _with_expiry(given, fields)
    grants = read_grants(fields, "token", is_local=given.is_local)
    has_rules = bool(fields.string("Rules"))
    _timestamp(fields, "CreateTime")
    fields.reject_unsupported(UNSUPPORTED)
    records.finish(fields)
    if has_rules:
        raise ApiError(500, "Rules cannot be specified for this token: use policies instead")
    if not call.rest and not given.is_local and call.components.config.replicates_acls:
        return await forward_to_primary(call)

    def compose(acls: AclComponent) -> Token:
        token = _check_update(acls, call.rest, given) if call.rest else _new(acls, given)
        return with_grants(acls, replace(token, description=given.description), grants)

    return await token_response(call, *await records.write(call, compose))


async def delete_token(call: Call) -> Response:
    """Delete a token by accessor ID.

    Differs from Consul: a missing token is not an error, or Vault could not revoke its lease.
    """
    accessor = records.in_path(call, "token ID")
    if uuid_problem(accessor):
        raise ApiError(500, "Accessor ID is missing or an invalid UUID")
    if accessor == ANONYMOUS:
        raise ApiError(500, "Delete operation not permitted on the anonymous token")
    if call.identity is not None and accessor.lower() == call.identity.token.accessor:
        raise ApiError(500, CANNOT_DELETE_SELF)
    return await destroy_token(call, accessor.lower())


async def destroy_token(call: Call, accessor: str) -> Response:
    """Delete a token in the datacenter that owns it, so that it is invalid everywhere."""
    if await _belongs_to_primary(call, accessor):
        return await forward_to_primary(call)
    return await records.delete(call, "token", accessor, missing_ok=True)


async def token_response(
    call: Call, acls: AclComponent, token: Token, extra: Mapping[str, object] = NO_EXTRA_FIELDS
) -> Response:
    """Return the response for a created or updated token, including its secret ID."""
    return await json_response(call, {**extra, **_json(acls, token, secret=token.secret)})


def own_token(call: Call, acls: AclComponent) -> Token:
    """Return the stored token that the request was made with.

    Raises:
        ApiError: 403 if the token does not exist or has expired.
    """
    secret = "" if call.identity is None else call.identity.secret
    token = acls.token(secret, wall_ms=time.time_ns() // 1_000_000)
    if token is None:
        raise ApiError(403, NOT_FOUND)
    return token


async def _belongs_to_primary(call: Call, accessor: str) -> bool:
    """Return True if a change to this token must be forwarded to the primary datacenter.

    In a secondary datacenter, this applies to every token except local ones.
    """
    if not accessor or not call.components.config.replicates_acls:
        return False
    token = (await call.components.store.access.read()).get(Token, accessor)
    return token is None or not token.is_local


async def _clone(call: Call, accessor: str) -> Response:
    if await _belongs_to_primary(call, accessor):
        return await forward_to_primary(call)
    fields = await records.read_optional_body(call, "Token decoding failed")
    description = fields.string("Description")
    fields.skip(*NOT_CLONED)
    fields.reject_unsupported(UNSUPPORTED)
    records.finish(fields)

    def compose(acls: AclComponent) -> Token:
        token = _get_unexpired(acls, records.check_id("token", accessor))
        if token.auth_method:
            raise ApiError(500, "Cannot clone a token created from an auth method")
        return replace(
            token,
            id=str(uuid4()),
            given_id="",
            secret=str(uuid4()),
            description=description or token.description,
            created_ns_utc=time.time_ns(),
            create_index=0,
            modify_index=0,
        )

    return await token_response(call, *await records.write(call, compose))


def _new(acls: AclComponent, given: Token) -> Token:
    """Validate a new token and fill in its IDs. The caller adds its links.

    Raises:
        ApiError: 500 with Consul's message if the token is invalid.
    """
    if given.auth_method:
        raise ApiError(500, "AuthMethod field is disallowed outside of Login")
    if given.id:
        records.check_id("token", given.id)
    if given.secret and uuid_problem(given.secret):
        raise ApiError(500, "Invalid Token: SecretID is not a valid UUID")
    for name, id_ in (("AccessorID", given.id), ("SecretID", given.secret)):
        if id_ and acls.has_token_id(id_):
            raise ApiError(500, f"Invalid Token: {name} is already in use")
    if given.id.startswith(RESERVED) or given.secret.startswith(RESERVED):
        raise ApiError(500, f'Invalid Token: UUIDs with the prefix "{RESERVED}" are reserved')
    if given.expires_ns_utc:
        _check_ttl((given.expires_ns_utc - given.created_ns_utc) / 1e9)
    return replace(given, id=given.id or str(uuid4()), secret=given.secret or str(uuid4()))


def _check_update(acls: AclComponent, accessor: str, given: Token) -> Token:
    """Check that an update leaves the immutable fields alone, and return the stored token.

    Raises:
        ApiError: The token does not exist, or the update changes an immutable field.
    """
    records.check_id("token", accessor)
    if given.id and given.id != accessor.lower():
        raise ApiError(400, "Bad request: Token Accessor ID in URL and payload do not match")
    before = acls.get(Token, accessor)
    if before is None or before.is_expired(wall_ms=given.created_ns_utc // 1_000_000):
        raise ApiError(500, f'Cannot find token "{accessor}"')
    if given.secret and given.secret != before.secret:
        raise ApiError(500, "Changing a tokens SecretID is not permitted")
    if given.is_local != before.is_local:
        raise ApiError(500, f"cannot toggle local mode of {before.id}")
    if given.auth_method and given.auth_method != before.auth_method:
        raise ApiError(500, f"Cannot change AuthMethod of {before.id}")
    if given.expires_ns_utc not in (0, before.expires_ns_utc):
        raise ApiError(500, f"Cannot change expiration time of {before.id}")
    return before


def _with_expiry(token: Token, fields: JsonFields) -> Token:
    """Return `token` with the expiry from `ExpirationTTL` or `ExpirationTime`, if either is set.

    Raises:
        ApiError: Both fields are set, the TTL is negative, or the time is malformed.
    """
    ttl_s = fields.duration_s("ExpirationTTL")
    expires_ns, offset_s = _timestamp(fields, "ExpirationTime")
    if ttl_s and expires_ns:
        raise ApiError(500, "Token Expiration TTL and Expiration Time cannot both be set")
    if ttl_s < 0:
        raise ApiError(500, f"Token Expiration TTL '{duration_string(ttl_s)}' should be > 0")
    if ttl_s:
        return replace(token, expires_ns_utc=token.created_ns_utc + round(ttl_s * 1e9))
    return replace(token, expires_ns_utc=expires_ns, expires_offset_s=offset_s)


def _timestamp(fields: JsonFields, name: str) -> tuple[int, int]:
    """Return a timestamp field as Unix nanoseconds and UTC offset, or zeros if it is absent."""
    text = fields.optional_string(name)
    try:
        return (0, 0) if text is None else (parse_rfc3339_ns(text), rfc3339_offset_s(text))
    except ValueError as error:
        raise ApiError(400, f"Bad request: Token decoding failed: {error}") from None


def _check_ttl(ttl_s: float) -> None:
    if ttl_s < 0:
        raise ApiError(500, "ExpirationTime cannot be before CreateTime")
    if not TTL_S_MIN <= ttl_s <= TTL_S_MAX:
        is_short = ttl_s < TTL_S_MIN
        bound = f"{'less' if is_short else 'more'} than "
        bound += duration_string(TTL_S_MIN if is_short else TTL_S_MAX)
        was = duration_string(ttl_s)
        raise ApiError(500, f"ExpirationTime cannot be {bound} in the future (was {was})")


def _get_unexpired(acls: AclComponent, accessor: str) -> Token:
    token = acls.get(Token, accessor)
    is_expired = token is not None and token.is_expired(wall_ms=time.time_ns() // 1_000_000)
    return records.found(acls, "token", None if is_expired else token)


def _has_service(token: Token, service: str) -> bool:
    """Return whether a token directly has the service identity of `service`.

    The equivalent templated policy counts too. The token's roles are not considered.
    """
    return any(identity.service == service for identity in token.services) or any(
        (use.template, use.variable) == (SERVICE_TEMPLATE.name, service) for use in token.templates
    )


def _expanded_json(call: Call, acls: AclComponent, token: Token) -> dict[str, object]:
    """Render the fields that `?expanded` adds: everything that determines a token's permissions."""
    config, roles = call.components.config, acls.known(Role, token.roles)
    holders: list[Token | Role] = [token, *roles]
    policies = dict.fromkeys(
        policy
        for holder in holders
        for policy in (*acls.known(Policy, holder.policies), *synthetic_policies(holder))
    )
    return {
        "ExpandedPolicies": [policy_json(policy) for policy in policies],
        "ExpandedRoles": [role_json(acls, role) for role in roles],
        "NamespaceDefaultPolicyIDs": None,
        "NamespaceDefaultRoleIDs": None,
        "AgentACLDefaultPolicy": config.acl.default_policy,
        "AgentACLDownPolicy": config.acl.down_policy,
        "ResolvedByAgent": config.node_name,
    }


def _json(acls: AclComponent, token: Token, *, secret: str | None) -> dict[str, object]:
    """Render a token as JSON. `SecretID` is omitted if `secret` is None."""
    fields: dict[str, object] = {"AccessorID": token.accessor}
    if secret is not None:
        fields["SecretID"] = secret
    fields |= {"Description": token.description, **grants_json(acls, token)}
    fields["Local"] = token.is_local
    if token.auth_method:
        fields["AuthMethod"] = token.auth_method
    if token.expires_ns_utc:
        fields["ExpirationTime"] = format_rfc3339_ns(token.expires_ns_utc, token.expires_offset_s)
    return fields | {
        "CreateTime": format_rfc3339_ns(token.created_ns_utc),
        "Hash": token.hash,
        "CreateIndex": token.create_index,
        "ModifyIndex": token.modify_index,
    }
