"""Describes each kind of ACL record: its flags, help text and output fields.

`commands.py` builds the create, delete, list, read and update commands from these descriptions.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from ...client import Json
from ...flag_type import HIDDEN, Flag, FlagKind
from ...groups import Lazy, LazyGroup

Lines = Iterable[tuple[str, str]]
"""Output lines as (label, value) pairs."""
Flags = tuple[Flag, ...]

GRANT_FIELDS: Final = (
    "Policies",
    "Roles",
    "ServiceIdentities",
    "NodeIdentities",
    "TemplatedPolicies",
)
"""The fields that list the policies, roles, identities and templates of a role or token."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class RecordKind:
    """A kind of ACL record, such as policy or token, as the CLI presents it."""

    name: str
    """Singular name, used in messages and, with hyphens, in API paths."""
    plural: str
    purpose: str
    """Completes the sentence "Manage ..." in the help of the command group."""
    lines: Callable[[Json], Lines]
    """Returns a record's output lines, except for its metadata, links and identities."""
    below: Callable[[Json], str] = lambda _: ""
    """Returns text to print after those lines, such as a policy's rules."""
    width: int = 14
    """Width of the label column."""
    title: str = "Name"
    """The field that heads each record in `list`. If empty, `list` uses the format of `read`."""
    key: str = "ID"
    """The field that identifies a record in API paths."""
    retained_fields: tuple[str, ...] = ("ID", "Name")
    """Fields that an update keeps even with `-no-merge`."""
    defaults: dict[str, str] = field(default_factory=dict)
    """Values of required fields, used if no flag sets them and an update does not keep them."""
    selectors: Flags
    """Flags that select a record for `read` and `delete`."""
    create: Flags
    update: Flags
    read: Flags = ()
    """Flags of `read` in addition to `selectors`."""
    list: Flags = ()
    delete_verb: str = "Delete"
    """The verb in the help of `delete`."""
    help_suffixes: Mapping[str, str] = field(default_factory=dict)
    """Text appended to the summary in a subcommand's help, by subcommand."""
    unsupported: Mapping[str, str] = field(default_factory=dict)
    """Consul flags that the subcommands reject, with the reason."""

    @property
    def path(self) -> str:
        """The API path of a single record, relative to `/v1/acl/` and without the ID."""
        return self.name.replace(" ", "-")

    def summary(self, command: str) -> str:
        """Return the one-line help summary of a subcommand."""
        if command == "list":
            return f"List the {self.plural.replace('-', ' ')}"
        verbs = {"create": "Create", "delete": self.delete_verb, "read": "Show", "update": "Update"}
        return f"{verbs[command]} {'an' if self.name.startswith('a') else 'a'} {self.name}"

    def group(self, **others: Lazy) -> LazyGroup:
        """Return the command group for this kind. `others` adds or replaces subcommands."""
        common = {
            name: Lazy(".acl.commands", f"{name}_command", self.summary(name), about=self)
            for name in ("create", "delete", "list", "read", "update")
        }
        return LazyGroup(self.path, common | others, purpose=f"Manage {self.purpose}")


def _text_flags(*rows: tuple[str, str, str], kind: FlagKind = "text") -> Flags:
    """Build flags from (name, metavar, help) rows."""
    return tuple(Flag(name, kind=kind, metavar=value, help=text) for name, value, text in rows)


def _grant_flags(holder: str, *linked: str, prefix: str = "") -> Flags:
    """Return the flags that attach identities and the `linked` kinds to a role or token."""
    rows = [
        (f"{name}-{field.lower()}", "value", f"{field} of a {name} to attach to the {holder}.")
        for name in linked
        for field in ("ID", "Name")
    ]
    identities = (
        (
            "service-identity",
            "service[:datacenter,...]",
            f"Service identity to attach to the {holder}.",
        ),
        ("node-identity", "node:datacenter", f"Node identity to attach to the {holder}."),
    )
    suffix = "Keeps the existing ones. Can be repeated." if prefix else "Can be repeated."
    return _text_flags(
        *((prefix + name, value, f"{text} {suffix}") for name, value, text in (*rows, *identities)),
        kind="list",
    )


def _template_flags(*prefixes: str) -> Flags:
    """Return `-var` and, for each prefix, the flags that attach templated policies."""
    flags = [VAR]
    for prefix in prefixes:
        text = "to replace the existing ones" if prefix == "replace-" else "to attach"
        flags += _text_flags(
            (f"{prefix}templated-policy", "name", f"Templated policy {text}, with -var."),
            (f"{prefix}templated-policy-file", "file", f"File with templated policies {text}."),
        )
    return tuple(flags)


def _labels(*names: str) -> Callable[[Json], Lines]:
    return lambda found: [(name, found[name]) for name in names]


def _policy_lines(found: Json) -> Lines:
    yield from _labels("ID", "Name", "Description")(found)
    yield "Datacenters", ", ".join(found.get("Datacenters") or ())


def _rules_below(found: Json) -> str:
    return "\n".join(filter(None, ["Rules:", found["Rules"].rstrip("\n")]))


def _rule_lines(found: Json) -> Lines:
    yield from _labels("ID", "AuthMethod", "Description", "BindType", "BindName")(found)
    for name, value in (found.get("BindVars") or {}).items():
        yield "BindVars", f"{name}={value}"
    yield "Selector", found["Selector"]


def _method_lines(found: Json) -> Lines:
    yield from _labels("Name", "Type")(found)
    for key in ("DisplayName", "Description", "MaxTokenTTL", "TokenLocality"):
        if found.get(key) or key == "Description":
            yield key, found.get(key, "")


def _config_below(found: Json) -> str:
    config = json.dumps(found["Config"], indent=2, ensure_ascii=False, sort_keys=True)
    return f"Config:\n{config}"


def _token_lines(found: Json) -> Lines:
    yield "AccessorID", found["AccessorID"]
    if "SecretID" in found:
        yield "SecretID", found["SecretID"]
    yield "Description", found["Description"]
    yield "Local", str(found["Local"]).lower()
    if "AuthMethod" in found:
        yield "Auth Method", found["AuthMethod"]
    yield "Create Time", _go_timestamp(found["CreateTime"])
    if "ExpirationTime" in found:
        yield "Expiration Time", _go_timestamp(found["ExpirationTime"])


def _go_timestamp(text: str) -> str:
    """Reformat an RFC 3339 timestamp the way Go prints it."""
    text = re.sub(r"([+-]\d\d):(\d\d)$", r" \1\2 \1\2", text.replace("T", " "))
    return text.replace("Z", " +0000 UTC")


ID: Final = Flag("id", help="The ID, or a unique prefix of it.")
ID_REQUIRED: Final = Flag("id", required=True, help="The ID, or a unique prefix of it.")
TOKEN_ID: Final = (
    Flag(
        "accessor-id",
        help="The accessor ID, a unique prefix of it, or `anonymous` for the anonymous token.",
    ),
    Flag("id", help="The earlier name of -accessor-id."),
)
TOKEN_NAME: Final = Flag("name", section=HIDDEN, fills="token_name", help="Not supported.")
VAR: Final = Flag(
    "var", kind="list", metavar="name:value", help="Variable of the template, such as name:web."
)
NAME: Final = Flag("name", help="The name, as an alternative to -id.")
NAME_REQUIRED: Final = Flag("name", required=True, help="Name of the auth method.")
NEW_NAME: Final = Flag("name", required=True, help="A name made of letters, digits, - and _.")
OTHER_NAME: Final = Flag("name", help="The current name or, with -id, a new name.")
DESCRIPTION: Final = Flag("description", help="Human-readable description.")
NO_MERGE: Final = Flag(
    "no-merge", kind="bool", help="Clear the fields that are not specified instead of keeping them."
)
RULES: Final = Flag(
    "rules", help="The rules, `@FILE` to read a file, or `-` to read standard input."
)
DATACENTER_HELP: Final = "Datacenter in which the policy is valid. Can be repeated."

POLICY: Final = RecordKind(
    name="policy",
    plural="policies",
    purpose="policies: named sets of rules that are attached to roles and tokens.",
    selectors=(ID, NAME),
    create=(
        DESCRIPTION,
        NEW_NAME,
        RULES,
        Flag("valid-datacenter", kind="list", help=f"{DATACENTER_HELP} Default: all."),
    ),
    update=(
        DESCRIPTION,
        ID,
        OTHER_NAME,
        NO_MERGE,
        RULES,
        Flag("valid-datacenter", kind="list", help=DATACENTER_HELP),
    ),
    help_suffixes={
        "delete": ". Roles and tokens that use it lose its permissions.",
        "list": ", without their rules.",
    },
    lines=_policy_lines,
    below=_rules_below,
)
ROLE: Final = RecordKind(
    name="role",
    plural="roles",
    purpose="roles: named sets of policies and identities that are attached to tokens.",
    selectors=(ID, NAME),
    create=(*_grant_flags("role", "policy"), *_template_flags(""), DESCRIPTION, NEW_NAME),
    update=(
        *_grant_flags("role", "policy"),
        *_template_flags("append-", "replace-"),
        DESCRIPTION,
        ID,
        OTHER_NAME,
        Flag(
            "no-merge", kind="bool", help="Replace the role's contents instead of adding to them."
        ),
    ),
    help_suffixes={
        "delete": ". Tokens that use it lose its permissions.",
        "update": ". The specified policies and identities are added to the existing ones.",
    },
    lines=_labels("ID", "Name", "Description"),
)
TOKEN: Final = RecordKind(
    name="token",
    plural="tokens",
    purpose="tokens, which authenticate requests.",
    key="AccessorID",
    selectors=TOKEN_ID,
    read=(
        Flag("self", kind="bool", help="Show the token used for this request."),
        Flag(
            "expanded",
            kind="bool",
            help="Also show all rules of the token, and the default policy.",
        ),
    ),
    create=(
        TOKEN_NAME,
        *_template_flags(""),
        *_grant_flags("token", "policy", "role"),
        *_text_flags(
            ("accessor", "uuid", "Accessor ID. Default: a random UUID."),
            ("description", "value", "Human-readable description."),
            ("expires-ttl", "duration", "Time until expiry, at least 1m. Default: never."),
            ("secret", "uuid", "Secret ID. Default: a random UUID."),
        ),
        Flag("local", kind="bool", help="Make the token valid only in this datacenter."),
    ),
    update=(
        *_grant_flags("token", "policy", "role"),
        Flag("description", help="Human-readable description. Default: the current one."),
        *_grant_flags("token", "policy", "role", prefix="append-"),
        *_template_flags("append-", "replace-"),
        *TOKEN_ID,
        TOKEN_NAME,
        *(
            Flag(
                f"merge-{held.replace(' ', '-')}",
                kind="bool",
                help=f"Add to the token's {held} instead of replacing them.",
            )
            for held in ("node identities", "policies", "roles", "service identities")
        ),
    ),
    delete_verb="Revoke",
    help_suffixes={
        "delete": ". Requests that use it are denied from then on.",
        "list": ", without their secret IDs.",
        "update": ". Its policies, roles and identities are replaced by those specified, and "
        "the -append flags add to them. With -id and none of the -append or -replace flags, lists "
        "that are not specified are cleared, unless their -merge flag is set.",
    },
    lines=_token_lines,
    width=18,
    title="",
)
BIND_VARS: Final = Flag(
    "bind-vars",
    kind="list",
    metavar="name=value",
    help="Variable of the templated policy. `${value.NAME}` inserts a claim.",
)
RULE_FLAGS: Final = _text_flags(
    ("bind-name", "name", "Name of the object to grant. `${value.NAME}` inserts a claim."),
    ("bind-type", "type", "service, node, role, policy or templated-policy. Default: service."),
    ("description", "value", "Human-readable description."),
    ("selector", "expression", "Logins to match, such as 'value.team == ops'. Default: all."),
)
RULE: Final = RecordKind(
    name="binding rule",
    plural="binding-rules",
    purpose="binding rules, which assign policies, roles and identities to logins.",
    selectors=(ID_REQUIRED,),
    create=(
        *RULE_FLAGS,
        BIND_VARS,
        Flag("method", required=True, help="Auth method that the rule applies to."),
    ),
    update=(*RULE_FLAGS, BIND_VARS, ID_REQUIRED, NO_MERGE),
    list=(Flag("method", help="List only the rules of this auth method."),),
    help_suffixes={"delete": ". Tokens from earlier logins remain valid."},
    lines=_rule_lines,
    title="ID",
    retained_fields=("AuthMethod",),
    defaults={"BindType": "service"},
)
METHOD_FLAGS: Final = _text_flags(
    ("config", "json", "JWT validation settings: JSON, `@FILE`, or `-` for standard input."),
    ("description", "value", "Human-readable description."),
    ("display-name", "value", "Name to display in user interfaces."),
    ("max-token-ttl", "duration", "Time until tokens from a login expire. Default: never."),
    ("token-locality", "local|global", "Whether tokens are valid in this datacenter or in all."),
)
NAME_FORMAT: Final = Flag("token-name-format", section=HIDDEN, help="Not supported.")
METHOD: Final = RecordKind(
    name="auth method",
    plural="auth-methods",
    purpose="auth methods, which exchange JWTs for tokens.",
    key="Name",
    selectors=(NAME_REQUIRED,),
    create=(
        *METHOD_FLAGS,
        NAME_FORMAT,
        NEW_NAME,
        Flag("type", required=True, help="Type of the auth method. Only `jwt` is supported."),
    ),
    update=(*METHOD_FLAGS, NAME_FORMAT, NAME_REQUIRED, NO_MERGE),
    help_suffixes={
        "delete": ", its binding rules, and all tokens created through it.",
        "update": ". Its configuration is replaced as a whole.",
    },
    lines=_method_lines,
    below=_config_below,
    width=15,
    retained_fields=("Name", "Type"),
    unsupported=dict.fromkeys(
        ("kubernetes-ca-cert", "kubernetes-host", "kubernetes-service-account-jwt"),
        "use -type=jwt with the Kubernetes cluster's issuer",
    ),
)

policy: Final = POLICY.group()
role: Final = ROLE.group(
    read=Lazy(".acl.commands", "read_role_command", ROLE.summary("read"), ROLE)
)
token: Final = TOKEN.group(
    clone=Lazy(".acl.token", "clone", "Create a token with the same permissions"),
    usage=Lazy(".acl.usage", "usage", "Show when and where tokens were last seen"),
)
binding_rule: Final = RULE.group()
auth_method: Final = METHOD.group()
