"""Auth methods of type `oidc`, as ones of type `jwt` that take ID tokens of the same provider.

Consul's servers got these by way of a browser, and were stricter with them than with other JWTs.
They also asked the provider's `userinfo` for claims, which an ID token may lack. So nobody may get
more than before because a claim is missing.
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
TAKEN: Final = ("OIDCDiscoveryURL", "OIDCDiscoveryCACert", ALGORITHMS, *MAPPINGS)
OF_BROWSER: Final = (
    "OIDCClientSecret", "AllowedRedirectURIs", "OIDCScopes", "VerboseOIDCLogging",
    "OIDCClientUsePKCE", "OIDCClientAssertion",
)  # fmt: skip
"""How an ID token was asked for, and what was logged of it: it is the same one without them."""
_NAMES: Final = {name.lower(): name for name in (CLIENT, AUDIENCES, *TAKEN, *OF_BROWSER)}

_OF_ATTEMPT: Final = ("nonce", "/nonce")
"""A claim that whoever asks for an ID token chooses. Consul took it away."""
_ALGORITHMS: Final = ["RS256"]
_NONE: Final = -1
"""As leeway: no time at all."""

_VARIABLE: Final = re.compile(r"\$\{[^}]*\}")
_NEVER_EMPTY: Final = frozenset(
    {Operator.EQUAL, Operator.IN, Operator.IS_NOT_EMPTY, Operator.MATCHES}
)
"""What these compare with is not there when a claim is missing, unless they ask for nothing."""


def jwt_config(given: Mapping[str, Any]) -> dict[str, Any]:
    """What a method of type `jwt` is configured with to take the ID tokens.

    Raises:
        LoginError: It would let in others. The text says why.
    """
    fields = {_NAMES.get(name.lower(), name): value for name, value in given.items() if value}
    if unknown := sorted(fields.keys() - _NAMES.values()):
        raise LoginError(f"its {unknown[0]!r:.60} is not built")
    client, audiences = fields.get(CLIENT, ""), fields.get(AUDIENCES) or ()
    if not client:
        raise LoginError(f"it has no {CLIENT}")
    if audiences and client not in ([audiences] if isinstance(audiences, str) else audiences):
        raise LoginError(f"its {AUDIENCES} lacks its client, and only a JWT for both would do")
    if any(claim in _OF_ATTEMPT for name in MAPPINGS for claim in fields.get(name, ())):
        raise LoginError("it maps the claim nonce, which everybody chooses")
    return {
        ALGORITHMS: _ALGORITHMS,
        **{name: fields[name] for name in TAKEN if name in fields},
        AUDIENCES: [client],
        "ExpirationLeeway": _NONE,
        "ClockSkewLeeway": _NONE,
    }


def check_rules(rules: Iterable[BindingRule], roles: Collection[str]) -> None:
    """Go on if nobody gets anything by these rules for a claim that is missing.

    `roles` are names in lower case: they are found in any.

    Raises:
        LoginError: Somebody might. The text names the rule.
    """
    for rule in rules:
        variables, rest = _VARIABLE.findall(rule.bind_name), _VARIABLE.sub("", rule.bind_name)
        # An identity neither begins nor ends with a hyphen.
        is_name = (
            rest.lower() in roles if rule.bind_type == "role" else rest == rest.strip("-_") != ""
        )
        if len(variables) > 1 or (variables and is_name):
            field = "BindName"
        elif rule.selector and _may_hold_without(rule.selector):
            field = "Selector"
        else:
            continue
        raise LoginError(
            f"the {field} of binding rule {rule.id} also counts where a claim is missing, as it "
            "may be in an ID token"
        )


def advice(method: AuthMethod) -> str:
    """What its users do instead of logging in by browser."""
    return (
        f"auth method {method.name!r:.100}: there is no login by browser. Who has an ID token of "
        f"{method.config['OIDCDiscoveryURL']} for the client {method.config[AUDIENCES][0]!r:.100} "
        f"logs in with `svcmesh login -method={method.name} -bearer-token-file=FILE "
        "-token-sink-file=FILE`, or on the web page"
    )


def _may_hold_without(selector: str) -> bool:
    try:
        return _is_met(parse(selector), wanted=True)
    except (FilterError, GoRegexError):
        return True


def _is_met(tree: Expression, *, wanted: bool) -> bool:
    """Whether a part may be `wanted` because a claim is missing."""
    match tree:
        case Not():
            return _is_met(tree.operand, wanted=not wanted)
        case AllOf() | AnyOf():
            return any(_is_met(one, wanted=wanted) for one in tree.operands)
        case Match():
            has_pattern = tree.operator in (Operator.MATCHES, Operator.NOT_MATCHES)
            fits = compile_go_regex(tree.value or "")("") if has_pattern else tree.value == ""
            # An empty text has the empty one in it, and an empty list nothing.
            fits = fits and tree.selector[0] != "list"
            return ((tree.operator in _NEVER_EMPTY) == fits) == wanted
