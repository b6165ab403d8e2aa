"""`/v1/acl/auth-method...` and `/v1/acl/binding-rule...`: auth methods and binding rules."""

import asyncio
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from svcmesh.acl.logins import LoginError, load_libraries, read_config
from svcmesh.acl.records import AuthMethod, BindingRule, Token, encode_record
from svcmesh.api.acl import records
from svcmesh.api.acl.binding import BindingError, check_rule
from svcmesh.api.acl.issuers import IssuerKeys
from svcmesh.api.acl.links import read_variable
from svcmesh.api.acl.tokens import TTL_S_MAX, TTL_S_MIN
from svcmesh.api.components import Call
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.loop.write_steps import must_finish
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclSet

CONCURRENT_WRITES_MAX: Final = 100
KINDS: Final = "Type should be one of: [jwt kubernetes]"
NO_KUBERNETES: Final = (
    "Auth methods of type kubernetes are not supported: use type jwt with the cluster's JWTs"
)


async def list_methods(call: Call) -> Response:
    """List all auth methods, without their configuration and token TTL."""
    acls = await records.read(call)
    return await records.read_response(
        call, acls, [_json(method, is_listed=True) for method in acls.all(AuthMethod)]
    )


async def get_method(call: Call) -> Response:
    """Return the auth method named in the path."""
    acls = await records.read(call)
    method = acls.named(AuthMethod, records.in_path(call, "auth method name"))
    method = records.found(acls, "auth method", method)
    return await records.read_response(call, acls, _json(method))


async def put_method(issuers: IssuerKeys, call: Call) -> Response:
    """Create or update an auth method. Its type cannot be changed."""
    fields = await read_fields(call.request, failed="Bad request: AuthMethod decoding failed")
    name = fields.string("Name")
    if call.rest and name and name != call.rest:
        raise ApiError(400, "Bad request: AuthMethod Name in URL and payload do not match")
    given = AuthMethod(
        call.rest or name,
        fields.string("Type"),
        fields.string("DisplayName"),
        fields.string("Description"),
        round(fields.duration_s("MaxTokenTTL") * 1e9),
        fields.string("TokenLocality"),
        _object(fields.raw("Config")),
    )
    fields.reject_unsupported({"token names": ("TokenNameFormat",)})
    records.finish(fields)
    records.check_name("Auth Method", given.name)
    await asyncio.to_thread(load_libraries)
    if given.makes_global and call.components.config.replicates_acls:
        text = "TokenLocality 'global' is only allowed in the primary datacenter"
        raise ApiError(500, f"Invalid Auth Method: {text}")

    def compose(acls: AclComponent) -> AuthMethod:
        before = acls.named(AuthMethod, given.name)
        kind = given.kind or ("" if before is None else before.kind)
        if before is not None and kind != before.kind:
            raise ApiError(500, "Changing an auth method's type is not permitted")
        method = replace(
            given,
            name=given.name if before is None else before.name,
            kind=kind,
            create_index=0 if before is None else before.create_index,
            modify_index=0 if before is None else before.modify_index,
        )
        _check(method)
        return method

    method = compose(await call.components.store.access.read())
    try:
        # Fetch the keys now, so that a mistyped URL fails here instead of at every login.
        await issuers.of(read_config(method.config), refresh=True)
    except LoginError as error:
        raise ApiError(500, f"Invalid Auth Method: {error}") from None
    _, method = await records.write(call, compose)
    return await json_response(call, _json(method))


async def delete_method(call: Call) -> Response:
    """Delete an auth method, its binding rules and the tokens created through it."""
    name = records.in_path(call, "auth method name")
    acls = await call.components.store.access.read()
    method = acls.named(AuthMethod, name)
    if method is not None and call.components.config.replicates_acls and not method.makes_global:
        await _spare_replicated_tokens(call, acls, method)
    return await records.delete(call, "auth-method", name if method is None else method.name)


async def _spare_replicated_tokens(call: Call, acls: AclComponent, method: AuthMethod) -> None:
    """Keep the tokens of the primary datacenter's method of the same name from being deleted.

    The delete command removes every token that names the method, and servers of all releases must
    apply it alike. So those tokens lose the name here, until the next replication round.
    """
    commands = [
        AclSet(encode_record(replace(token, auth_method="")), token.modify_index)
        for token in acls.all(Token)
        if token.auth_method == method.name and not token.is_local
    ]
    for start in range(0, len(commands), CONCURRENT_WRITES_MAX):
        batch = commands[start : start + CONCURRENT_WRITES_MAX]
        must_finish()
        await asyncio.gather(*map(call.components.store.service.write, batch))


async def list_rules(call: Call) -> Response:
    """List the binding rules, optionally filtered by `?authmethod=`."""
    acls = await records.read(call)
    method = call.param("authmethod")
    rules = [
        rule
        for rule in acls.all(BindingRule)
        if not method or rule.auth_method.lower() == method.lower()
    ]
    return await records.read_response(call, acls, [_rule_json(rule) for rule in rules])


async def get_rule(call: Call) -> Response:
    """Return the binding rule whose ID is in the path."""
    acls = await records.read(call)
    rule = records.found(acls, "binding rule", acls.get(BindingRule, _rule_id(call)))
    return await records.read_response(call, acls, _rule_json(rule))


async def put_rule(call: Call) -> Response:
    """Create a binding rule, or update the one whose ID is in the path."""
    fields = await read_fields(call.request, failed="Bad request: BindingRule decoding failed")
    id_ = fields.string("ID")
    given = BindingRule(
        call.rest.lower(),
        fields.string("AuthMethod"),
        fields.string("BindType"),
        fields.string("BindName"),
        fields.string("Selector"),
        fields.string("Description"),
        bind_variable=read_variable(fields, "BindVars"),
    )
    records.finish(fields)
    if id_ and id_.lower() != given.id:
        raise ApiError(400, "Bad request: BindingRule ID in URL and payload do not match")
    await asyncio.to_thread(load_libraries)

    def compose(acls: AclComponent) -> BindingRule:
        rule = replace(given, id=given.id or str(uuid4()))
        if given.id:
            before = acls.get(BindingRule, _rule_id(call))
            if before is None:
                raise ApiError(500, f"cannot find binding rule {given.id}")
            if given.auth_method and given.auth_method.lower() != before.auth_method.lower():
                raise ApiError(500, "the AuthMethod field of an Binding Rule is immutable")
            rule = replace(
                given,
                auth_method=before.auth_method,
                create_index=before.create_index,
                modify_index=before.modify_index,
            )
        for field, name in (
            (rule.auth_method, "AuthMethod"),
            (rule.bind_type, "BindType"),
            (rule.bind_name, "BindName"),
        ):
            if not field:
                raise ApiError(500, f"Invalid Binding Rule: no {name} is set")
        method = acls.named(AuthMethod, rule.auth_method)
        if method is None:
            raise ApiError(500, f'cannot find auth method with name "{rule.auth_method}"')
        rule = replace(rule, auth_method=method.name)
        try:
            check_rule(rule, method)
        except BindingError as error:
            raise ApiError(500, f"Invalid Binding Rule: {error}") from None
        return rule

    _, rule = await records.write(call, compose)
    return await json_response(call, _rule_json(rule))


async def delete_rule(call: Call) -> Response:
    """Delete a binding rule. Tokens from earlier logins remain valid."""
    return await records.delete(call, "binding-rule", _rule_id(call))


def _check(method: AuthMethod) -> None:
    if method.kind == "kubernetes":
        raise ApiError(501, NO_KUBERNETES)
    if method.kind in ("oidc", "aws-iam"):
        text = f"auth methods of type {method.kind} are not supported: use jwt"
        raise ApiError(500, f"Invalid Auth Method: {text}")
    if method.kind != "jwt":
        raise ApiError(500, f"Invalid Auth Method: {KINDS}")
    if method.locality not in ("", "local", "global"):
        text = "TokenLocality should be one of 'local' or 'global'"
        raise ApiError(500, f"Invalid Auth Method: {text}")
    ttl_s = method.token_ttl_ns / 1e9
    prefix = f"MaxTokenTTL {duration_string(ttl_s)} cannot be"
    if ttl_s and ttl_s < TTL_S_MIN:
        raise ApiError(500, f"{prefix} less than {duration_string(TTL_S_MIN)}")
    if ttl_s > TTL_S_MAX:
        raise ApiError(500, f"{prefix} more than {duration_string(TTL_S_MAX)}")
    try:
        read_config(method.config)
    except LoginError as error:
        raise ApiError(500, f"Invalid Auth Method: {error}") from None


def _object(value: object) -> dict[str, object]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        text = "AuthMethod decoding failed: Config is not an object"
        raise ApiError(400, f"Bad request: {text}")
    return value


def _rule_id(call: Call) -> str:
    return records.id_in_path(call, "binding rule")


def _json(method: AuthMethod, *, is_listed: bool = False) -> dict[str, object]:
    fields: dict[str, object] = {}
    if method.token_ttl_ns and not is_listed:
        fields["MaxTokenTTL"] = duration_string(method.token_ttl_ns / 1e9)
    fields |= {"Name": method.name, "Type": method.kind}
    for name, text in (
        ("DisplayName", method.display_name),
        ("Description", method.description),
        ("TokenLocality", method.locality),
    ):
        if text:
            fields[name] = text
    if not is_listed:
        fields["Config"] = method.config
    return fields | {"CreateIndex": method.create_index, "ModifyIndex": method.modify_index}


def _rule_json(rule: BindingRule) -> dict[str, object]:
    return {
        "ID": rule.id,
        "Description": rule.description,
        "AuthMethod": rule.auth_method,
        "Selector": rule.selector,
        "BindType": rule.bind_type,
        "BindName": rule.bind_name,
        **({"BindVars": {"name": rule.bind_variable}} if rule.bind_variable else {}),
        "CreateIndex": rule.create_index,
        "ModifyIndex": rule.modify_index,
    }
