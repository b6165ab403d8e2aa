"""`/v1/acl/login` and `/v1/acl/logout`: exchange a JWT for an ACL token, and revoke it."""

import asyncio
import json
import logging
import time
from functools import partial
from uuid import uuid4

from svcmesh.acl.logins import (
    LoginConfig,
    LoginError,
    LoginIdentity,
    UnknownKeyError,
    identify,
    load_libraries,
    read_config,
)
from svcmesh.acl.records import AuthMethod, Token
from svcmesh.acl.resolver import NOT_FOUND
from svcmesh.api.acl.binding import evaluate_rules
from svcmesh.api.acl.issuers import IssuerKeys
from svcmesh.api.acl.records import TENANTS, write
from svcmesh.api.acl.tokens import destroy_token, own_token, token_response
from svcmesh.api.components import Call
from svcmesh.lib.golang.strings import quote
from svcmesh.net.http.bodies import read_fields
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.store.state.acl_component import AclComponent

logger = logging.getLogger("acl")


async def login(issuers: IssuerKeys, call: Call) -> Response:
    """Verify a JWT and create an ACL token according to the auth method's binding rules."""
    fields = await read_fields(call.request, failed="Bad request: Failed to decode request body")
    name, jwt = fields.string("AuthMethod"), fields.string("BearerToken")
    meta = fields.strings_map("Meta")
    fields.reject_unsupported(TENANTS)
    fields.finish()
    method = (await call.components.store.access.read()).named(AuthMethod, name)
    if method is None:
        raise ApiError(403, f"{NOT_FOUND}: auth method {quote(name)} not found")
    if method.makes_global and call.components.config.replicates_acls:
        # The method predates this datacenter's role. Replication would delete the token.
        text = "creates global tokens, which only the primary datacenter may do"
        raise ApiError(500, f"auth method {method.name} {text}")
    await asyncio.to_thread(load_libraries)
    try:
        config = read_config(method.config)
        identity = await _identify(issuers, jwt, config)
    except LoginError as error:
        raise _denied(method, error) from None
    meta_suffix = ""
    if meta:
        text = json.dumps(meta, separators=(",", ":"), ensure_ascii=False, sort_keys=True)
        meta_suffix = f": {text}"
    now_ns = time.time_ns()

    def compose(acls: AclComponent) -> Token:
        try:
            bindings = evaluate_rules(
                acls, method, identity, datacenter=call.components.config.datacenter
            )
        except LoginError as error:
            raise _denied(method, error) from None
        if bindings.is_empty:
            raise ApiError(403, "Permission denied: no binding rule matches this login")
        return Token(
            str(uuid4()),
            str(uuid4()),
            f"token created via login{meta_suffix}",
            policies=bindings.policies,
            roles=bindings.roles,
            templates=bindings.templates,
            services=bindings.services,
            nodes=bindings.nodes,
            is_local=not method.makes_global,
            auth_method=method.name,
            created_ns_utc=now_ns,
            expires_ns_utc=now_ns + method.token_ttl_ns if method.token_ttl_ns else 0,
        )

    return await token_response(call, *await write(call, compose))


async def logout(call: Call) -> Response:
    """Delete the request's own token, which must have been created by a login."""
    token = own_token(call, await call.components.store.access.read())
    if not token.auth_method:
        raise ApiError(403, "Permission denied: only a token from a login can log out")
    return await destroy_token(call, token.id)


def _denied(method: AuthMethod, error: LoginError) -> ApiError:
    logger.info("login with auth method %s denied: %s", method.name, error)
    return ApiError(403, f"Permission denied: {error}")


async def _identify(issuers: IssuerKeys, jwt: str, config: LoginConfig) -> LoginIdentity:
    """Verify a JWT and return its identity, retrying with fresh keys in case they rotated.

    Raises:
        LoginError: The JWT is invalid, or the issuer's keys cannot be fetched.
    """
    check = partial(identify, jwt, config, now_utc=time.time())
    keys = await issuers.of(config)
    try:
        return await asyncio.to_thread(check, keys)
    except UnknownKeyError:
        if config.jwt_validation_pub_keys:
            raise
    return await asyncio.to_thread(check, await issuers.of(config, refresh=True))
