"""Converts ACL tokens, policies, roles, auth methods and binding rules, keeping IDs and secrets."""

from typing import Final
from uuid import NAMESPACE_OID, uuid5

from msgspec.structs import replace

from svcmesh.acl.logins import LoginError, read_config
from svcmesh.acl.records import (
    GLOBAL_MANAGEMENT,
    AuthMethod,
    BindingRule,
    NodeIdentity,
    Policy,
    Record,
    Role,
    ServiceIdentity,
    Token,
)
from svcmesh.acl.rules import RulesError, translate_rules
from svcmesh.migration.snapshot.builder import (
    ACCESS,
    AUTH_METHODS,
    StateBuilder,
    UnsupportedRecordError,
)
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.oidc import OIDC, advice, check_rules, jwt_config
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, moment_ns, texts
from svcmesh.migration.snapshot.templates import policy_of

BOOTSTRAP: Final = b"acl-token-bootstrap"
"""The key of the index record in which Consul notes that ACLs have been bootstrapped."""
BIND_TYPES: Final = ("service", "role", "node")
JWT: Final = "jwt"
SERVICE_TEMPLATE, NODE_TEMPLATE = "builtin/service", "builtin/node"


class Reader:
    """Converts ACL records.

    Those that depend on unsupported auth methods are removed at the end.
    """

    def __init__(self, into: StateBuilder) -> None:
        self._into = into
        self._methods: dict[str, str] = {}
        """Auth method names, keyed by their lowercase form."""
        self._unbuilt: dict[str, str] = {}
        """For each unsupported auth method, the reason, keyed by name."""
        self._of_browser: list[AuthMethod] = []
        """Auth methods converted from type `oidc`, whose binding rules still need checking."""
        self._of_templates: set[str] = set()
        """IDs of the policies that have already been generated from templates."""

    def take(self, record: RawRecord) -> None:
        raw: Raw = record.value
        if record.type == RecordType.INDEX:
            if raw[b"Key"] == BOOTSTRAP:
                self._into.bootstrap_index = raw[b"Value"]
            return
        one = texts(raw)
        indexes = one["CreateIndex"], one["ModifyIndex"]
        found: Record
        match record.type:
            case RecordType.TOKEN:
                found = self._token(one, raw, indexes)
            case RecordType.POLICY:
                datacenters = tuple(one["Datacenters"] or ())
                about = one["Name"], one["Description"], one["Rules"]
                found = Policy(one["ID"].lower(), *about, datacenters, *indexes)
            case RecordType.ROLE:
                policies = self._policies(one, f"role {one['Name']!r:.100}", indexes)
                about = one["Name"], one["Description"], policies
                found = Role(one["ID"].lower(), *about, *_identities(one), *indexes)
            case RecordType.BINDING_RULE:
                found = _binding_rule(one, indexes)
            case _:
                self._take_method(one, indexes)
                return
        self._into.access.append(found)

    def finish(self) -> None:
        """Validate OIDC methods, and drop and report unsupported methods with their dependents."""
        access = self._into.access
        for at, one in enumerate(access):
            if isinstance(one, BindingRule):
                # Consul matches the name case-insensitively, but stores it as it was given.
                name = self._methods.get(one.auth_method.lower(), one.auth_method)
                access[at] = replace(one, auth_method=name)
        roles = {one.name.lower() for one in access if isinstance(one, Role)}
        for method in self._of_browser:
            rules = (one for one in access if isinstance(one, BindingRule))
            try:
                check_rules((one for one in rules if one.auth_method == method.name), roles)
            except LoginError as error:
                self._unbuilt[method.name] = str(error)
            else:
                access.append(method)
                self._into.notes.append(advice(method))
        if not self._unbuilt:
            return
        kept: list[Record] = []
        logins = dict.fromkeys(self._unbuilt, 0)
        for one in self._into.access:
            if not isinstance(one, Token | BindingRule) or one.auth_method not in self._unbuilt:
                kept.append(one)
            elif isinstance(one, Token):
                logins[one.auth_method] += 1
        self._into.access[:] = kept
        for name, why in self._unbuilt.items():
            what = f"auth method {name!r:.100} with {logins[name]} login tokens: {why}"
            self._into.refuse(UnsupportedRecordError(AUTH_METHODS, what))

    def _token(self, one: Fields, raw: Raw, indexes: tuple[int, int]) -> Token:
        # Just after a Consul upgrade, a legacy token may not have an accessor ID yet.
        accessor = one["AccessorID"] or str(uuid5(NAMESPACE_OID, one["SecretID"]))
        policies = self._policies(one, f"token {accessor}", indexes)
        if one.get("Rules"):
            own = _own_policy(accessor, one["Rules"], indexes)
            self._into.access.append(own)
            policies = (*policies, own.id)
        if one.get("Type") == "management" and GLOBAL_MANAGEMENT not in policies:
            policies = (GLOBAL_MANAGEMENT, *policies)
        services, nodes = _identities(one)
        id_ = accessor.lower()
        return Token(
            id_,
            one["SecretID"],
            one["Description"],
            policies,
            _links(one["Roles"]),
            services,
            nodes,
            one["Local"],
            one["AuthMethod"],
            moment_ns(raw[b"CreateTime"]),
            moment_ns(raw[b"ExpirationTime"]),
            *indexes,
            given_id="" if accessor == id_ else accessor,
        )

    def _policies(self, one: Fields, holder: str, indexes: tuple[int, int]) -> tuple[str, ...]:
        """Return the linked policy IDs, plus a generated one for each non-identity template."""
        ids = [*_links(one["Policies"])]
        for each in one.get("TemplatedPolicies") or ():
            if _is_identity(each):
                continue
            if (policy := policy_of(each, indexes)) is None:
                name = each["TemplateName"]
                what = f"{holder} has the templated policy {name!r:.60}: give it a policy instead"
                raise UnsupportedRecordError(ACCESS, what)
            if policy.id not in self._of_templates:
                self._of_templates.add(policy.id)
                self._into.access.append(policy)
            ids.append(policy.id)
        return tuple(ids)

    def _take_method(self, one: Fields, indexes: tuple[int, int]) -> None:
        name, kind, config = one["Name"], one["Type"], one["Config"] or {}
        self._methods[name.lower()] = name
        try:
            if kind not in (JWT, OIDC):
                raise LoginError(f"type {kind!r:.40} is not supported")
            if kind == OIDC:
                config = jwt_config(config)
            read_config(config)
        except LoginError as error:
            self._unbuilt[name] = str(error)
            return
        method = AuthMethod(
            name,
            JWT,
            one.get("DisplayName") or "",
            one["Description"],
            one.get("MaxTokenTTL") or 0,
            one.get("TokenLocality") or "",
            config,
            *indexes,
        )
        (self._of_browser if kind == OIDC else self._into.access).append(method)


def _binding_rule(one: Fields, indexes: tuple[int, int]) -> BindingRule:
    if one["BindType"] not in BIND_TYPES:
        what = f"binding rule {one['ID']} has the unsupported type {one['BindType']!r:.40}"
        raise UnsupportedRecordError(AUTH_METHODS, what)
    about = one["AuthMethod"], one["BindType"], one["BindName"], one["Selector"]
    return BindingRule(one["ID"].lower(), *about, one["Description"], *indexes)


def _own_policy(accessor: str, rules: str, indexes: tuple[int, int]) -> Policy:
    """Create a policy from a legacy (pre-1.4) token's rules, translated to the current syntax."""
    name = f"of-token-{accessor}"
    try:
        text = translate_rules(rules)
    except RulesError as error:
        raise UnsupportedRecordError(ACCESS, f"token {accessor}: {error}") from error
    about = "Rules of a token from before Consul 1.4"
    return Policy(str(uuid5(NAMESPACE_OID, name)), name, about, text, (), *indexes)


def _links(linked: list[Fields] | None) -> tuple[str, ...]:
    return tuple(link["ID"].lower() for link in linked or ())


def _is_identity(template: Fields) -> bool:
    """Return whether a templated policy is equivalent to a service or node identity.

    A node template is equivalent only if it lists datacenters.
    """
    name = template["TemplateName"]
    return name == SERVICE_TEMPLATE or bool(name == NODE_TEMPLATE and template.get("Datacenters"))


def _identities(one: Fields) -> tuple[tuple[ServiceIdentity, ...], tuple[NodeIdentity, ...]]:
    """Return the service and node identities, including those expressed as templated policies."""
    services = [
        ServiceIdentity(each["ServiceName"], tuple(each["Datacenters"] or ()))
        for each in one["ServiceIdentities"] or ()
    ]
    nodes = [
        NodeIdentity(each["NodeName"], each["Datacenter"])
        for each in one.get("NodeIdentities") or ()
    ]
    for each in filter(_is_identity, one.get("TemplatedPolicies") or ()):
        name, datacenters = each["TemplateVariables"]["Name"], tuple(each.get("Datacenters") or ())
        if each["TemplateName"] == SERVICE_TEMPLATE:
            services.append(ServiceIdentity(name, datacenters))
        else:
            nodes += [NodeIdentity(name, datacenter) for datacenter in datacenters]
    return tuple(services), tuple(nodes)
