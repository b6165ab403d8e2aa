"""ACL binding rules, which map the claims of a login to roles and identities."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from svcmesh.acl.logins import LoginIdentity, read_config
from svcmesh.acl.records import AuthMethod, BindingRule, NodeIdentity, Role, ServiceIdentity
from svcmesh.api.acl.links import IDENTITY
from svcmesh.api.acl.records import is_name
from svcmesh.errors import SvcmeshError
from svcmesh.lib.filters.compiler import compile_filter
from svcmesh.lib.filters.errors import FilterError
from svcmesh.lib.filters.schema import Field, Schema, Text, TextList, ValueMap
from svcmesh.queries.interpolation import EvaluationError, SyntaxProblemError, evaluate, parse
from svcmesh.store.state import AclComponent

SERVICE, NODE, ROLE = "service", "node", "role"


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
    if rule.bind_type not in (SERVICE, NODE, ROLE):
        expected = f'expected "{SERVICE}", "{NODE}" or "{ROLE}"'
        raise BindingError(f'invalid BindType "{rule.bind_type}": {expected}')
    config = read_config(method.config)
    _bound_name(rule, dict.fromkeys(config.claim_mappings.values(), "x"))
    if rule.selector:
        try:
            compile_filter(rule.selector, _SELECTS)
        except FilterError as error:
            raise BindingError(f"Selector is invalid: {error}") from None


class Bindings(Struct, frozen=True):
    """The roles and identities that binding rules grant to a login."""

    roles: tuple[str, ...]
    """Role IDs."""
    services: tuple[ServiceIdentity, ...]
    nodes: tuple[NodeIdentity, ...]


def evaluate_rules(
    acls: AclComponent, method: AuthMethod, identity: LoginIdentity, *, datacenter: str
) -> Bindings:
    """Apply the auth method's binding rules to a login. Node identities get `datacenter`."""
    names: dict[str, dict[str, None]] = {SERVICE: {}, NODE: {}, ROLE: {}}
    for rule in acls.all(BindingRule):
        if rule.auth_method != method.name:
            continue
        if rule.selector and not compile_filter(rule.selector, _SELECTS)(identity):
            continue
        # Skip the rule if the claims interpolate to an invalid name.
        with suppress(BindingError):
            names[rule.bind_type][_bound_name(rule, identity.values)] = None
    roles = (role.id for name in names[ROLE] if (role := acls.named(Role, name)) is not None)
    return Bindings(
        tuple(dict.fromkeys(roles)),
        tuple(ServiceIdentity(name) for name in sorted(names[SERVICE])),
        tuple(NodeIdentity(name, datacenter) for name in sorted(names[NODE])),
    )


def _bound_name(rule: BindingRule, names: Mapping[str, str]) -> str:
    try:
        text = parse(rule.bind_name)
        # As in Consul, lowercase the claims, because identity names must be lowercase.
        name = evaluate(text, {f"value.{key}": value.lower() for key, value in names.items()}, {})
    except (SyntaxProblemError, EvaluationError) as error:
        raise BindingError(f"invalid BindName: {error}") from None
    if not (is_name("Role", name) if rule.bind_type == ROLE else IDENTITY.fullmatch(name)):
        raise BindingError("invalid BindName")
    return name
