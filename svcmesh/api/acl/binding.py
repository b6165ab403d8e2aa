"""ACL binding rules, which map the claims of a login to policies, roles and identities."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from svcmesh.acl.logins import LoginError, LoginIdentity, read_config
from svcmesh.acl.records import (
    AuthMethod,
    BindingRule,
    BindType,
    NodeIdentity,
    Policy,
    Role,
    ServiceIdentity,
    TemplatedPolicy,
    newer_field,
)
from svcmesh.acl.templates import IDENTITY, template_problem
from svcmesh.api.acl.records import is_name
from svcmesh.errors import SvcmeshError
from svcmesh.lib.filters.compiler import compile_filter
from svcmesh.lib.filters.errors import FilterError
from svcmesh.lib.filters.schema import Field, Schema, Text, TextList, ValueMap
from svcmesh.queries.interpolation import EvaluationError, SyntaxProblemError, evaluate, parse
from svcmesh.store.state.acl_component import AclComponent


def _claims(read: Callable[[LoginIdentity], Mapping[str, Sequence[str]]], of: Field) -> ValueMap:
    """Return a selector for claims by name. Missing claims are empty, and `in` skips them."""
    return ValueMap(
        read, of, lambda identity: [name for name, claim in read(identity).items() if claim]
    )


_SELECTS: Final[Schema] = {
    "value": _claims(lambda identity: identity.values, Text()),
    "list": _claims(lambda identity: identity.lists, TextList(lambda value: value)),
}


class BindingError(SvcmeshError):
    """A binding rule is invalid. The message gives the reason."""


def check_rule(rule: BindingRule, method: AuthMethod) -> None:
    """Validate a binding rule's type, bind name and selector against its auth method.

    Raises:
        BindingError: The rule is invalid.
    """
    if rule.bind_type not in tuple(BindType):
        expected = ", ".join(f'"{bind_type}"' for bind_type in BindType)
        raise BindingError(f'invalid BindType "{rule.bind_type}": expected one of {expected}')
    if rule.bind_variable and rule.bind_type != BindType.TEMPLATED_POLICY:
        raise BindingError(f'BindVars requires the BindType "{BindType.TEMPLATED_POLICY}"')
    config = read_config(method.config)
    _bound_name(rule, dict.fromkeys(config.claim_mappings.values(), "x"))
    if rule.selector:
        try:
            compile_filter(rule.selector, _SELECTS)
        except FilterError as error:
            raise BindingError(f"Selector is invalid: {error}") from None


class Bindings(Struct, frozen=True):
    """The permissions that binding rules grant to a login."""

    policies: tuple[str, ...]
    """Policy IDs."""
    roles: tuple[str, ...]
    """Role IDs."""
    services: tuple[ServiceIdentity, ...]
    nodes: tuple[NodeIdentity, ...]
    templates: tuple[TemplatedPolicy, ...]

    @property
    def is_empty(self) -> bool:
        """Whether no rule granted anything."""
        return not any(astuple(self))


def evaluate_rules(
    acls: AclComponent, method: AuthMethod, identity: LoginIdentity, *, datacenter: str
) -> Bindings:
    """Apply the auth method's binding rules to a login. Node identities get `datacenter`.

    Raises:
        LoginError: A rule for a policy or templated policy uses a claim with uppercase letters.
    """
    names: dict[str, dict[str, None]] = {bind_type: {} for bind_type in BindType}
    templates: dict[TemplatedPolicy, None] = {}
    for rule in acls.all(BindingRule):
        if rule.auth_method != method.name:
            continue
        if rule.selector and not compile_filter(rule.selector, _SELECTS)(identity):
            continue
        # Skip the rule if the claims interpolate to an invalid name.
        with suppress(BindingError):
            name = _bound_name(rule, identity.values)
            if rule.bind_type == BindType.TEMPLATED_POLICY:
                templates[TemplatedPolicy(rule.bind_name, name)] = None
            else:
                names[rule.bind_type][name] = None
    policies = (acls.named(Policy, name) for name in names[BindType.POLICY])
    roles = (acls.named(Role, name) for name in names[BindType.ROLE])
    return Bindings(
        tuple(dict.fromkeys(policy.id for policy in policies if policy is not None)),
        tuple(dict.fromkeys(role.id for role in roles if role is not None)),
        tuple(ServiceIdentity(name) for name in sorted(names[BindType.SERVICE])),
        tuple(NodeIdentity(name, datacenter) for name in sorted(names[BindType.NODE])),
        tuple(templates),
    )


def _bound_name(rule: BindingRule, claims: Mapping[str, str]) -> str:
    """Return the name that a rule binds for `claims`. For a templated policy, return its variable.

    Raises:
        BindingError: The result is not a valid name.
        LoginError: The rule does not allow the uppercase letters in a claim.
    """
    is_template = rule.bind_type == BindType.TEMPLATED_POLICY
    field, text = ("BindVars", rule.bind_variable) if is_template else ("BindName", rule.bind_name)
    # As in Consul, lowercase the claims, because identity names must be lowercase.
    name = _interpolate(field, text, {key: value.lower() for key, value in claims.items()})
    # Lowercasing gives "Web" the permissions of "web". Only the older bind types still allow it.
    if newer_field(rule) and name != _interpolate(field, text, claims):
        raise LoginError(
            f"the {field} of binding rule {rule.id} uses a claim with uppercase letters"
        )
    if is_template:
        if problem := template_problem(rule.bind_name, name):
            raise BindingError(f"invalid BindName or BindVars: {problem}")
    elif not _is_valid_name(rule.bind_type, name):
        raise BindingError("invalid BindName")
    return name


def _interpolate(field: str, text: str, claims: Mapping[str, str]) -> str:
    try:
        return evaluate(parse(text), {f"value.{key}": value for key, value in claims.items()}, {})
    except (SyntaxProblemError, EvaluationError) as error:
        raise BindingError(f"invalid {field}: {error}") from None


def _is_valid_name(bind_type: str, name: str) -> bool:
    if bind_type in (BindType.ROLE, BindType.POLICY):
        return is_name(bind_type.capitalize(), name)
    return IDENTITY.fullmatch(name) is not None
