"""Converts ACL tokens, policies, roles, auth methods and binding rules, keeping IDs and secrets."""

from collections.abc import Mapping
from typing import Final
from uuid import NAMESPACE_OID, uuid5

from msgspec.structs import replace

from svcmesh.acl.logins import LoginError, read_config
from svcmesh.acl.records import (
    ANONYMOUS,
    GLOBAL_MANAGEMENT,
    AuthMethod,
    BindingRule,
    BindType,
    NodeIdentity,
    Policy,
    Record,
    Role,
    ServiceIdentity,
    TemplatedPolicy,
    Token,
)
from svcmesh.acl.rules import RulesError, parse_policy, translate_rules
from svcmesh.acl.templates import TEMPLATES
from svcmesh.lib.golang.json_fields import is_empty
from svcmesh.migration.snapshot.builder import (
    ACCESS,
    AUTH_METHODS,
    StateBuilder,
    UnsupportedRecordError,
)
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.oidc import OIDC, advice, check_rules, jwt_config
from svcmesh.migration.snapshot.stream import Fields, Raw, RawRecord, decode_strings, go_time_ns
from svcmesh.migration.snapshot.templates import policy_of, variable_of

BOOTSTRAP: Final = b"acl-token-bootstrap"
"""The key of the index record in which Consul notes that ACLs have been bootstrapped."""
JWT: Final = "jwt"
NO_GLOBAL_TOKENS: Final = (
    "the snapshot has no global tokens, because it is from a secondary datacenter without "
    "acl.enable_token_replication. They work only once they are replicated from the primary"
)

_COMMON: Final = ("Description", "Hash", "CreateIndex", "ModifyIndex", "Namespace", "Partition")
_GRANTS: Final = ("Policies", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies")
_FIELDS: Final[Mapping[int, tuple[str, tuple[str, ...]]]] = {
    RecordType.TOKEN: ("token", (
        "AccessorID", "SecretID", *_GRANTS, "Roles", "Type", "Rules", "Legacy", "Local", "Name",
        "AuthMethod", "AuthMethodNamespace", "CreateTime", "ExpirationTime", "ExpirationTTL",
    )),
    RecordType.POLICY: ("policy", ("ID", "Name", "Rules", "Syntax", "Datacenters")),
    RecordType.ROLE: ("role", ("ID", "Name", *_GRANTS)),
    RecordType.BINDING_RULE: ("binding rule", (
        "ID", "AuthMethod", "Selector", "BindType", "BindName", "BindVars",
    )),
    RecordType.AUTH_METHOD: ("auth method", (
        "Name", "Type", "DisplayName", "MaxTokenTTL", "TokenLocality", "Config", "TokenNameFormat",
    )),
}  # fmt: skip
"""Each record type's name and known fields besides `_COMMON`. The first identifies a record."""
_TOKEN_NAMES: Final[Mapping[int, str]] = {
    RecordType.TOKEN: "Name",
    RecordType.AUTH_METHOD: "TokenNameFormat",
}
"""Fields that are dropped with a note, because they do not affect permissions."""


class AclReader:
    """Converts the ACL records of a Consul snapshot.

    `finish` removes unsupported auth methods, together with their binding rules and tokens.
    """

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder
        self._methods: dict[str, str] = {}
        """Auth method names, keyed by their lowercase form."""
        self._unsupported: dict[str, str] = {}
        """For each unsupported auth method, the reason, keyed by name."""
        self._oidc_methods: list[AuthMethod] = []
        """Auth methods converted from type `oidc`, whose binding rules still need checking."""
        self._template_policy_ids: set[str] = set()
        """IDs of the policies that have already been generated from templates."""

    def add(self, record: RawRecord) -> None:
        raw: Raw = record.value
        if record.type == RecordType.INDEX:
            if raw[b"Key"] == BOOTSTRAP:
                self._builder.bootstrap_index = raw[b"Value"]
            return
        fields = decode_strings(raw)
        self._check_fields(record.type, fields)
        indexes = fields["CreateIndex"], fields["ModifyIndex"]
        found: Record
        match record.type:
            case RecordType.TOKEN:
                found = self._token(fields, raw, indexes)
            case RecordType.POLICY:
                try:
                    parse_policy(fields["Rules"])  # An unparsable policy disables its tokens.
                except RulesError as error:
                    description = f"policy {fields['Name']!r:.100}: {error}"
                    raise UnsupportedRecordError(ACCESS, description) from error
                datacenters = tuple(fields["Datacenters"] or ())
                about = fields["Name"], fields["Description"], fields["Rules"]
                found = Policy(fields["ID"].lower(), *about, datacenters, *indexes)
            case RecordType.ROLE:
                policies = self._policies(fields, f"role {fields['Name']!r:.100}", indexes)
                about = fields["Name"], fields["Description"], policies
                found = Role(
                    fields["ID"].lower(), *about, *_identities(fields), *indexes, _templates(fields)
                )
            case RecordType.BINDING_RULE:
                found = _binding_rule(fields, indexes)
            case _:
                self._add_method(fields, indexes)
                return
        self._builder.access.append(found)

    def finish(self) -> None:
        """Validate OIDC methods, and drop and report unsupported methods with their dependents."""
        access = self._builder.access
        self._close_bootstrap()
        for at, record in enumerate(access):
            if isinstance(record, BindingRule):
                # Consul matches the name case-insensitively, but stores it as it was given.
                name = self._methods.get(record.auth_method.lower(), record.auth_method)
                access[at] = replace(record, auth_method=name)
        roles = {record.name.lower() for record in access if isinstance(record, Role)}
        for method in self._oidc_methods:
            rules = (record for record in access if isinstance(record, BindingRule))
            try:
                check_rules(
                    (record for record in rules if record.auth_method == method.name), roles
                )
            except LoginError as error:
                self._unsupported[method.name] = str(error)
            else:
                access.append(method)
                self._builder.notes.append(advice(method))
        if not self._unsupported:
            return
        supported: list[Record] = []
        logins = dict.fromkeys(self._unsupported, 0)
        for record in self._builder.access:
            if (
                not isinstance(record, Token | BindingRule)
                or record.auth_method not in self._unsupported
            ):
                supported.append(record)
            elif isinstance(record, Token):
                logins[record.auth_method] += 1
        self._builder.access[:] = supported
        for name, reason in self._unsupported.items():
            description = f"auth method {name!r:.100} with {logins[name]} login tokens: {reason}"
            self._builder.reject(UnsupportedRecordError(AUTH_METHODS, description))

    def _close_bootstrap(self) -> None:
        """Mark the ACLs of a secondary datacenter as bootstrapped.

        Consul records the bootstrap only in the primary. Without the mark, any client could create
        a management token wherever the state is restored without `primary_datacenter`. A primary
        that awaits its bootstrap has exactly one token, the anonymous one.
        """
        builder = self._builder
        tokens = {record.id for record in builder.access if isinstance(record, Token)}
        if builder.bootstrap_index or not builder.access or tokens == {ANONYMOUS}:
            return
        builder.bootstrap_index = max(1, *(record.modify_index for record in builder.access))
        # A store cutover reads the tokens through the API, which fetches them from the primary.
        if not tokens and builder.agents is None:
            builder.notes.append(NO_GLOBAL_TOKENS)

    def _check_fields(self, kind: int, fields: Fields) -> None:
        """Report the fields of a record that are not carried over.

        Raises:
            UnsupportedRecordError: An unknown field has a value.
        """
        noun, known = _FIELDS[kind]
        for name in sorted(fields.keys() - {*known, *_COMMON}):
            if not is_empty(fields[name]):
                description = f"{noun} {fields[known[0]]} has the unsupported field {name!r:.60}"
                raise UnsupportedRecordError(ACCESS, description)
        if kind in _TOKEN_NAMES and fields.get(_TOKEN_NAMES[kind]):
            note = f"the {_TOKEN_NAMES[kind]} of {noun}s is dropped: token names are not supported"
            if note not in self._builder.notes:
                self._builder.notes.append(note)

    def _token(self, fields: Fields, raw: Raw, indexes: tuple[int, int]) -> Token:
        # Just after a Consul upgrade, a legacy token may not have an accessor ID yet.
        accessor = fields["AccessorID"] or str(uuid5(NAMESPACE_OID, fields["SecretID"]))
        policies = self._policies(fields, f"token {accessor}", indexes)
        if fields.get("Rules"):
            legacy_policy = _legacy_policy(accessor, fields["Rules"], indexes)
            self._builder.access.append(legacy_policy)
            policies = (*policies, legacy_policy.id)
        if fields.get("Type") == "management" and GLOBAL_MANAGEMENT not in policies:
            policies = (GLOBAL_MANAGEMENT, *policies)
        services, nodes = _identities(fields)
        id_ = accessor.lower()
        return Token(
            id_,
            fields["SecretID"],
            fields["Description"],
            policies,
            _links(fields["Roles"]),
            services,
            nodes,
            fields["Local"],
            fields["AuthMethod"],
            go_time_ns(raw[b"CreateTime"]),
            go_time_ns(raw[b"ExpirationTime"]),
            *indexes,
            given_id="" if accessor == id_ else accessor,
            templates=_templates(fields),
            expires_offset_s=_go_offset_s(raw[b"ExpirationTime"]),
        )

    def _policies(self, fields: Fields, holder: str, indexes: tuple[int, int]) -> tuple[str, ...]:
        """Return the linked policy IDs, plus a generated one for each undocumented template."""
        ids = [*_links(fields["Policies"])]
        for template in fields.get("TemplatedPolicies") or ():
            if template["TemplateName"] in TEMPLATES:
                continue
            if (policy := policy_of(template, indexes)) is None:
                name = template["TemplateName"]
                description = (
                    f"{holder} has the templated policy {name!r:.60}, which svcmesh does not "
                    "know: give it an ordinary policy instead"
                )
                raise UnsupportedRecordError(ACCESS, description)
            if policy.id not in self._template_policy_ids:
                self._template_policy_ids.add(policy.id)
                self._builder.access.append(policy)
            ids.append(policy.id)
        return tuple(ids)

    def _add_method(self, fields: Fields, indexes: tuple[int, int]) -> None:
        name, kind, config = fields["Name"], fields["Type"], fields["Config"] or {}
        self._methods[name.lower()] = name
        try:
            if kind not in (JWT, OIDC):
                raise LoginError(f"auth method type {kind!r:.40} is not supported")
            if kind == OIDC:
                config = jwt_config(config)
            read_config(config)
        except LoginError as error:
            self._unsupported[name] = str(error)
            return
        method = AuthMethod(
            name,
            JWT,
            fields.get("DisplayName") or "",
            fields["Description"],
            fields.get("MaxTokenTTL") or 0,
            fields.get("TokenLocality") or "",
            config,
            *indexes,
        )
        (self._oidc_methods if kind == OIDC else self._builder.access).append(method)


def _binding_rule(fields: Fields, indexes: tuple[int, int]) -> BindingRule:
    bind_type, bind_name = fields["BindType"], fields["BindName"]
    is_template = bind_type == BindType.TEMPLATED_POLICY
    if bind_type not in tuple(BindType) or (is_template and bind_name not in TEMPLATES):
        what = f"templated policy {bind_name!r:.60}" if is_template else f"type {bind_type!r:.40}"
        description = f"binding rule {fields['ID']} has the unsupported {what}"
        raise UnsupportedRecordError(AUTH_METHODS, description)
    about = fields["AuthMethod"], bind_type, bind_name, fields["Selector"], fields["Description"]
    has_variable = is_template and TEMPLATES[bind_name].has_variable
    variable = variable_of(fields.get("BindVars")) if has_variable else ""
    return BindingRule(fields["ID"].lower(), *about, *indexes, variable)


def _legacy_policy(accessor: str, rules: str, indexes: tuple[int, int]) -> Policy:
    """Create a policy from a legacy (pre-1.4) token's rules, translated to the current syntax."""
    name = f"of-token-{accessor}"
    try:
        text = translate_rules(rules)
    except RulesError as error:
        raise UnsupportedRecordError(ACCESS, f"token {accessor}: {error}") from error
    about = "Rules of a token from before Consul 1.4"
    return Policy(str(uuid5(NAMESPACE_OID, name)), name, about, text, (), *indexes)


def _go_offset_s(raw: bytes | None) -> int:
    """Return the UTC offset of a time in Go's binary format, where -1 minute stands for UTC."""
    minutes = int.from_bytes((raw or b"")[13:15], "big", signed=True)
    return 60 * minutes if minutes != -1 and abs(minutes) < 24 * 60 else 0


def _links(linked: list[Fields] | None) -> tuple[str, ...]:
    return tuple(link["ID"].lower() for link in linked or ())


def _templates(fields: Fields) -> tuple[TemplatedPolicy, ...]:
    """Return the templated policies that svcmesh supports unchanged."""
    return tuple(
        TemplatedPolicy(
            each["TemplateName"],
            variable_of(each.get("TemplateVariables"))
            if TEMPLATES[each["TemplateName"]].has_variable
            else "",
            tuple(each.get("Datacenters") or ()),
        )
        for each in fields.get("TemplatedPolicies") or ()
        if each["TemplateName"] in TEMPLATES
    )


def _identities(fields: Fields) -> tuple[tuple[ServiceIdentity, ...], tuple[NodeIdentity, ...]]:
    """Return the service and node identities of a role or token."""
    services = [
        ServiceIdentity(each["ServiceName"], tuple(each["Datacenters"] or ()))
        for each in fields["ServiceIdentities"] or ()
    ]
    nodes = [
        NodeIdentity(each["NodeName"], each["Datacenter"])
        for each in fields.get("NodeIdentities") or ()
    ]
    return tuple(services), tuple(nodes)
