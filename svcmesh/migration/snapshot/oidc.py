"""Converts `oidc` auth methods to `jwt` methods that accept the same provider's ID tokens.

Consul obtained ID tokens through a browser and validated them more strictly than other JWTs. It
also fetched claims from the provider's `userinfo` endpoint, which an ID token may lack. The
conversion must never grant more access than before because a claim is missing.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from svcmesh.acl.logins import LoginError
from svcmesh.acl.records import AuthMethod, BindingRule
from svcmesh.lib.filters.errors import FilterError
from svcmesh.lib.filters.parser import parse
from svcmesh.lib.filters.syntax import AllOf, AnyOf, Expression, Match, Not, Operator
from svcmesh.lib.golang.regex import GoRegexError, compile_go_regex

OIDC: Final = "oidc"
CLIENT, AUDIENCES, ALGORITHMS = "OIDCClientID", "BoundAudiences", "JWTSupportedAlgs"
MAPPINGS: Final = ("ClaimMappings", "ListClaimMappings")
COPIED_FIELDS: Final = ("OIDCDiscoveryURL", "OIDCDiscoveryCACert", ALGORITHMS, *MAPPINGS)
BROWSER_FIELDS: Final = (
    "OIDCClientSecret", "AllowedRedirectURIs", "OIDCScopes", "VerboseOIDCLogging",
    "OIDCClientUsePKCE", "OIDCClientAssertion",
)  # fmt: skip
"""Settings for the browser flow and for logging, which do not affect token validation."""
_NAMES: Final = {
    name.lower(): name for name in (CLIENT, AUDIENCES, *COPIED_FIELDS, *BROWSER_FIELDS)
}

_NONCE_CLAIMS: Final = ("nonce", "/nonce")
"""The nonce claim, which the requester of an ID token chooses. Consul removed it."""
_ALGORITHMS: Final = ["RS256"]
_NO_LEEWAY: Final = -1
"""The leeway value that allows no tolerance at all."""

_VARIABLE: Final = re.compile(r"\$\{[^}]*\}?")
_NEVER_EMPTY: Final = frozenset(
    {Operator.EQUAL, Operator.IN, Operator.IS_NOT_EMPTY, Operator.MATCHES}
)
"""Operators that are false for a missing claim, unless their operand matches an empty value."""


def jwt_config(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `jwt` auth method configuration that accepts an `oidc` method's ID tokens.

    Raises:
        LoginError: The configuration is unsupported, or would accept more tokens than before.
    """
    fields = {_NAMES.get(name.lower(), name): value for name, value in given.items() if value}
    if unknown := sorted(fields.keys() - _NAMES.values()):
        raise LoginError(
            f"the OIDC setting {unknown[0]!r:.60} is not supported: remove it from the auth method"
        )
    client, audiences = fields.get(CLIENT, ""), fields.get(AUDIENCES) or ()
    if not client:
        raise LoginError(f"the OIDC auth method has no {CLIENT}: set it in Consul")
    if audiences and client not in ([audiences] if isinstance(audiences, str) else audiences):
        raise LoginError(
            f"{AUDIENCES} does not include the {CLIENT}. Consul requires an ID token to match "
            "both settings, but svcmesh can check only one list of audiences: add the client ID "
            f"to the auth method's {AUDIENCES}, or remove that setting"
        )
    if any(claim in _NONCE_CLAIMS for name in MAPPINGS for claim in fields.get(name, ())):
        raise LoginError(
            "the OIDC auth method maps the claim nonce, which any client can choose: remove that "
            "claim mapping"
        )
    return {
        ALGORITHMS: _ALGORITHMS,
        **{name: fields[name] for name in COPIED_FIELDS if name in fields},
        AUDIENCES: [client],
        "ExpirationLeeway": _NO_LEEWAY,
        "ClockSkewLeeway": _NO_LEEWAY,
    }


def check_rules(rules: Iterable[BindingRule], roles: Collection[str]) -> None:
    """Verify that no binding rule grants access because a claim is missing.

    `roles` are the existing role names in lowercase, because role lookup is case-insensitive.

    Raises:
        LoginError: A rule might grant such access. The message names the rule.
    """
    for rule in rules:
        text = rule.bind_variable or rule.bind_name
        variables, rest = _VARIABLE.findall(text), _VARIABLE.sub("", text)
        # An identity name cannot start or end with a hyphen or underscore.
        is_name = (
            rest.lower() in roles if rule.bind_type == "role" else rest == rest.strip("-_") != ""
        )
        is_name = is_name or (rule.bind_type == "policy" and rest != "")
        if len(variables) > 1 or (variables and is_name):
            field = "BindVars" if rule.bind_variable else "BindName"
        elif rule.selector and _may_hold_without(rule.selector):
            field = "Selector"
        else:
            continue
        raise LoginError(
            f"the {field} of binding rule {rule.id} can also match when a claim is missing. "
            "svcmesh sees only the claims in the ID token, not those from the provider's userinfo "
            "endpoint, so migrating the rule could grant more access than before: change the rule "
            "so that it requires the claim"
        )


def advice(method: AuthMethod) -> str:
    """Return instructions for logging in to a converted auth method without a browser."""
    return (
        f"auth method {method.name!r:.100}: browser login is not supported. With an ID token from "
        f"{method.config['OIDCDiscoveryURL']} for the client {method.config[AUDIENCES][0]!r:.100}, "
        f"log in with `svcmesh login -method={method.name} -bearer-token-file=FILE "
        "-token-sink-file=FILE` or in the web UI"
    )


def _may_hold_without(selector: str) -> bool:
    try:
        return _is_met(parse(selector), wanted=True)
    except FilterError, GoRegexError:
        return True


def _is_met(tree: Expression, *, wanted: bool) -> bool:
    """Return whether a missing claim can make the expression evaluate to `wanted`."""
    match tree:
        case Not():
            return _is_met(tree.operand, wanted=not wanted)
        case AllOf() | AnyOf():
            return any(_is_met(operand, wanted=wanted) for operand in tree.operands)
        case Match():
            has_pattern = tree.operator in (Operator.MATCHES, Operator.NOT_MATCHES)
            fits = compile_go_regex(tree.value or "")("") if has_pattern else tree.value == ""
            # An empty string contains the empty string, but an empty list contains nothing.
            fits = fits and tree.selector[0] != "list"
            return ((tree.operator in _NEVER_EMPTY) == fits) == wanted
