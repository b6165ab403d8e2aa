"""Access control in the state: who has which token, and what that comes to.

What a record says has been decided by whoever wrote it. Here is only what must hold for all of them
at one moment: names and secrets are there once, and nobody writes over what he has not seen.
"""

from collections.abc import Collection, Iterable, Mapping
from itertools import takewhile
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.records import (
    ANONYMOUS,
    ANONYMOUS_SECRET,
    GLOBAL_MANAGEMENT,
    KINDS,
    AuthMethod,
    BindingRule,
    Policy,
    Record,
    Role,
    Token,
    decode_record_untrusted,
    is_global,
)
from svcmesh.acl.rules import RulesError, node_rules, parse_policy, service_rules
from svcmesh.acl.token_sync import Edition
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.store.state.cluster_version import ACCESS_KEY
from svcmesh.store.state.commands import CommandError, CommandKind, Decoded
from svcmesh.store.state.component import ACCESS, Apply, Head, SharedState
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.sessions import SessionTable

BUILT_IN: Final = 1
"""The index of what was never written."""
CHANGES_MAX: Final = 10_000
"""The latest that are remembered."""
Changed = tuple[type[Record], str]
"""Kind and id of a record that was written or dropped."""

MANAGEMENT_RULES: Final = """
acl = "write"
agent_prefix "" {
	policy = "write"
}
event_prefix "" {
	policy = "write"
}
key_prefix "" {
	policy = "write"
}
keyring = "write"
node_prefix "" {
	policy = "write"
}
operator = "write"
query_prefix "" {
	policy = "write"
}
service_prefix "" {
	policy = "write"
	intentions = "write"
}
session_prefix "" {
	policy = "write"
}"""
"""As Consul shows them, since tools send them back."""

_BUILT_IN: Final[tuple[Record, ...]] = (
    Policy(
        GLOBAL_MANAGEMENT,
        "global-management",
        "Builtin Policy that grants unlimited access",
        MANAGEMENT_RULES,
        create_index=BUILT_IN,
        modify_index=BUILT_IN,
    ),
    Token(
        ANONYMOUS, ANONYMOUS_SECRET, "Anonymous Token", create_index=BUILT_IN, modify_index=BUILT_IN
    ),
)

_NOTHING: Final = tuple(Rule(resource, "", True, AccessLevel.DENY) for resource in Resource)

R = TypeVar("R", Policy, Role, Token, AuthMethod, BindingRule)
N = TypeVar("N", Policy, Role, AuthMethod)


class Records:
    """All of them, by kind and id."""

    def __init__(self, records: Collection[Record] = ()) -> None:
        self.tables: dict[type[Record], dict[str, Any]] = {kind: {} for kind in KINDS.values()}
        """Each has one kind, by id."""
        self.by_secret: dict[str, str] = {}
        """Accessors. Python compares texts only if their hashes, made with a key of this process,
        are the same: how long it takes says nothing of a secret that is nearly right."""
        self.highest_index = 0
        """Of any change of these."""
        self.put(records)

    def put(self, records: Collection[Record]) -> None:
        """Put records into their tables, in place of older ones."""
        for record in records:
            table = self.tables[type(record)]
            if isinstance(record, Token):
                if (before := table.get(record.id)) is not None:
                    self.forget_secret(before)
                self.by_secret[record.secret] = record.id
            table[record.id] = record
        self.highest_index = max([self.highest_index, *(one.modify_index for one in records)])

    def forget_secret(self, token: Token) -> None:
        """Let nobody in by the secret of this token."""
        # Of two tokens in a restored snapshot that have the same, the other one may have it.
        if self.by_secret.get(token.secret) == token.id:
            del self.by_secret[token.secret]

    def every(self) -> list[Record]:
        """All records of all kinds."""
        return [record for table in self.tables.values() for record in table.values()]


class Frozen(Struct, array_like=True):
    """All of it, in the head of a frozen state."""

    index: int
    bootstrap_index: int
    records: list[Record]
    global_index: int = 0
    changed_ms: int = 0


class LoadedAccess(Struct):
    """All of it, as it was read."""

    about: Frozen
    """Its own list of records does not count."""
    records: Records


_FROZEN: Final = msgspec.msgpack.Decoder(Frozen)


class AclComponent:
    """All policies, roles, tokens, auth methods and binding rules, by kind and id."""

    def __init__(self, shared: SharedState) -> None:
        self._fire = shared.fire
        self._datacenter, self._default = "", AccessLevel.DENY
        self.version = 0
        """Rises with every change, also by a restored snapshot, which may have our `index`."""
        self._begin(None)

    def _begin(self, access: LoadedAccess | None) -> None:
        if access is None:
            access = LoadedAccess(Frozen(0, 0, []), Records(_BUILT_IN))
        self.version += 1
        about = access.about
        self.edition: Edition = (about.index, about.changed_ms)
        self.global_index = about.global_index
        """Of the last change of what other data centers copy."""
        self.bootstrap_index = about.bootstrap_index
        """When the first management token was made, or the last by a reset; 0: there was none."""
        self._changes: BoundedDict[Edition, list[Changed]] = BoundedDict(CHANGES_MAX)
        """By the edition that came of them; first, where we began."""
        self._changes[self.edition] = []
        self._urgent_index = about.index
        """Of the last change that takes something away, or may."""
        self._all = access.records
        self._records, self._by_secret = self._all.tables, self._all.by_secret
        self._rules: dict[str, tuple[Rule, ...] | None] = {}
        """Of policies that somebody has asked for, by id; None: the text cannot be read."""
        self._rights: dict[str, Authorizer] = {}
        """Of tokens, by accessor, as long as no policy or role is another."""

    def judge_as(self, datacenter: str, default: AccessLevel) -> None:
        """Say where we are, and what is allowed without a rule: the log says neither."""
        self._datacenter, self._default = datacenter.lower(), default
        self._rights.clear()

    def copy(self) -> "AclComponent":
        """The same records, which nobody watches."""
        copy = AclComponent(SharedState(KeySpace(), SessionTable(), lambda _: None))
        copy.take(self.head())
        copy.judge_as(self._datacenter, self._default)
        return copy

    # -- reading --------------------------------------------------------------------------------

    @property
    def index(self) -> int:
        """Of the last change of anything here; 0: there was none."""
        return self.edition[0]

    @property
    def is_bootstrapped(self) -> bool:
        """Whether there has been a management token."""
        return self.bootstrap_index > 0

    def rights_of(self, secret: str, *, wall_ms: int) -> Authorizer | None:
        """What the bearer of a secret may do; None: there is no such token, or it has expired."""
        token = self.token(secret, wall_ms=wall_ms)
        if token is None:
            return None
        rights = self._rights.get(token.id)
        if rights is None:
            rights = self._rights[token.id] = Authorizer(
                self.rules_of(token), default=self._default
            )
        return rights

    def token(self, secret: str, *, wall_ms: int) -> Token | None:
        """The token with this secret, unless it has expired."""
        accessor = self._by_secret.get(secret)
        token = None if accessor is None else self.get(Token, accessor)
        return None if token is None or token.is_expired(wall_ms=wall_ms) else token

    def rules_of(self, token: Token) -> tuple[Rule, ...]:
        """The rules of all that a token has, as far as they count in our data center."""
        holders: list[Token | Role] = [token, *self.known(Role, token.roles)]
        rules: list[Rule] = []
        for holder in holders:
            for policy in self.known(Policy, holder.policies):
                if self._counts(policy.datacenters):
                    found = self._rules_in(policy)
                    if found is None:
                        # It may have denied something.
                        return _NOTHING
                    rules += found
            for service in holder.services:
                if self._counts(service.datacenters):
                    rules += service_rules(service.service)
            for node in holder.nodes:
                if self._counts((node.datacenter,)):
                    rules += node_rules(node.node)
        return tuple(dict.fromkeys(rules))

    def has_token_id(self, id_: str) -> bool:
        """Whether some token has this for its accessor or its secret."""
        return id_ in self._by_secret or self.get(Token, id_) is not None

    def get(self, kind: type[R], id_: str) -> R | None:
        """One record by its id."""
        found: R | None = self._records[kind].get(id_ if kind is AuthMethod else id_.lower())
        return found

    def all(self, kind: type[R]) -> list[R]:
        """Every record of a kind, by id."""
        table = self._records[kind]
        return [table[id_] for id_ in sorted(table)]

    def find(self, tag: str, id_: str) -> Record | None:
        """One record by the tag of its kind and its id."""
        found: Record | None = self._records[KINDS[tag]].get(id_)
        return found

    def every(self) -> list[Record]:
        """All records of all kinds."""
        return self._all.every()

    def known(self, kind: type[R], ids: Iterable[str]) -> list[R]:
        """The records of these ids that are there."""
        return [record for id_ in ids if (record := self.get(kind, id_)) is not None]

    def named(self, kind: type[N], name: str) -> N | None:
        """A policy, role or auth method by its name, in any letter case."""
        wanted = name.lower()
        table = self._records[kind].values()
        return next((one for one in table if one.name.lower() == wanted), None)

    def is_urgent_since(self, edition: Edition) -> bool:
        """Whether there is more than new tokens, and without more than those that are over."""
        return edition not in self._changes or edition[0] < self._urgent_index

    def changed_since(self, edition: Edition) -> set[Changed] | None:
        """What may not be as it was then; None: nobody here remembers."""
        if edition not in self._changes:
            return None
        later = takewhile(lambda made: made != edition, reversed(self._changes))
        return {changed for made in later for changed in self._changes[made]}

    def _rules_in(self, policy: Policy) -> tuple[Rule, ...] | None:
        if policy.id not in self._rules:
            try:
                rules = parse_policy(policy.text, policy=policy.name).rules
            except RulesError:
                # It was checked before it was written, by a release that reads texts otherwise.
                rules = None
            self._rules[policy.id] = rules
        return self._rules[policy.id]

    def _counts(self, datacenters: tuple[str, ...]) -> bool:
        return not datacenters or self._datacenter in map(str.lower, datacenters)

    # -- as a part of the state -----------------------------------------------------------------

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """What can be done to them."""
        return {
            CommandKind.ACCESS_SET: self._set,
            CommandKind.ACCESS_DELETE: self._delete,
            CommandKind.ACCESS_BOOTSTRAP: self._bootstrap,
        }

    def head(self) -> dict[str, Any]:
        """Everything; nothing before the first command, which not every release can read."""
        if not self.index:
            return {}
        index, changed_ms = self.edition
        about = self.bootstrap_index, self.every(), self.global_index, changed_ms
        return {ACCESS_KEY: Frozen(index, *about)}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Records of the right types."""
        access_in(head)

    def take(self, head: Head) -> None:
        """Take them over."""
        self._begin(access_in(head))

    # -- commands -------------------------------------------------------------------------------

    def _set(self, body: Decoded, index: int, wall_ms: int) -> int:
        """Answers the index of the change; 0: the record is another than the caller has seen."""
        packed, expected = body
        record = decode_record_untrusted(packed)
        if not self._write(record, expected=expected, edition=(index, wall_ms)):
            return 0
        return index

    def _bootstrap(self, body: Decoded, index: int, wall_ms: int) -> int:
        """Answers the index of the change; 0: there was a first token already."""
        packed, reset_index = body
        record = decode_record_untrusted(packed)
        if reset_index != self.bootstrap_index:
            return 0
        if not self._write(record, expected=0, edition=(index, wall_ms)):
            return 0
        self.bootstrap_index = index
        return index

    def _delete(self, body: Decoded, index: int, wall_ms: int) -> bool:
        """Answers whether any was there."""
        kind_name, ids = body
        kind = KINDS.get(kind_name)
        if kind is None:
            raise CommandError(f"access control has no {kind_name}")
        table = self._records[kind]
        gone = [record for id_ in dict.fromkeys(ids) if (record := table.get(id_)) is not None]
        for record in gone:
            self._drop(record, edition=(index, wall_ms))
        if gone:
            self._end_change((index, wall_ms))
        return bool(gone)

    def _write(self, record: Record, *, expected: int, edition: Edition) -> bool:
        table = self._records[type(record)]
        before = table.get(record.id)
        if (0 if before is None else before.modify_index) != expected:
            return False
        self._check(record)
        index, _ = edition
        created = index if before is None else before.create_index
        self._keep(msgspec.structs.replace(record, create_index=created, modify_index=index))
        if is_global(record):
            self.global_index = index
        self._note_change(
            record, edition, is_urgent=before is not None or not isinstance(record, Token)
        )
        self._end_change(edition)
        return True

    def _check(self, record: Record) -> None:
        """Refuse what cannot be beside the others.

        Raises:
            CommandError: In Consul's words.
        """
        match record:
            case Policy() | Role():
                kind = type(record).__name__
                names = self._records[type(record)].values()
                if any(
                    other.name.lower() == record.name.lower() and other.id != record.id
                    for other in names
                ):
                    raise CommandError(
                        f'Invalid {kind}: A {kind} with Name "{record.name}" already exists'
                    )
            case Token():
                if self._by_secret.get(record.secret, record.id) != record.id:
                    raise CommandError("Invalid Token: SecretID is already in use")
            case BindingRule():
                if self.get(AuthMethod, record.auth_method) is None:
                    raise CommandError(f'cannot find auth method with name "{record.auth_method}"')
            case AuthMethod():
                pass

    def _keep(self, record: Record) -> None:
        """Put a record into its table, in place of an older one."""
        self._all.put([record])
        self._forget_rights(record)

    def _drop(self, record: Record, *, edition: Edition) -> None:
        """Take a record out, and what cannot be without it."""
        if is_global(record):
            self.global_index, _ = edition
        is_over = isinstance(record, Token) and record.is_expired(wall_ms=edition[1])
        self._note_change(record, edition, is_urgent=not is_over)
        del self._records[type(record)][record.id]
        self._forget_rights(record)
        if isinstance(record, Token):
            self._all.forget_secret(record)
        elif isinstance(record, AuthMethod):
            with_method: list[BindingRule | Token] = [*self.all(BindingRule), *self.all(Token)]
            for one in with_method:
                if one.auth_method == record.name:
                    self._drop(one, edition=edition)

    def _forget_rights(self, record: Record) -> None:
        """Have worked out anew what depends on a record."""
        match record:
            case Token():
                self._rights.pop(record.id, None)
            case Policy():
                self._rules.pop(record.id, None)
                self._rights.clear()
            case Role():
                self._rights.clear()
            case AuthMethod() | BindingRule():
                pass

    def _note_change(self, record: Record, edition: Edition, *, is_urgent: bool) -> None:
        if is_urgent:
            self._urgent_index, _ = edition
        self._changes.setdefault(edition, []).append((type(record), record.id))

    def _end_change(self, edition: Edition) -> None:
        self.edition = edition
        self.version += 1
        self._fire((ACCESS,))


def count_access(head: Head) -> list[tuple[str, int, int]]:
    """What a head has of access control: a name, how many records, and their bytes."""
    access = access_in(head)
    if access is None:
        return []
    records = access.records.every()
    return [("Access", len(records), len(msgspec.msgpack.encode(records)))]


def pack_access(records: Iterable[Record], *, index: int, bootstrap_index: int) -> bytes:
    """What a head has under `ACCESS_KEY`, with what is always there besides these records."""
    known = Records((*_BUILT_IN, *records)).every()
    return msgspec.msgpack.encode(Frozen(index, bootstrap_index, known, index))


def access_index(head: Head) -> int:
    """The highest index of what a head has of access control."""
    access = access_in(head)
    return 0 if access is None else max(access.about.index, access.records.highest_index)


def access_in(head: Head) -> LoadedAccess | None:
    """What a head has of access control.

    Raises:
        ValueError: It is something else.
    """
    found = head.get(ACCESS_KEY)
    if found is None or isinstance(found, LoadedAccess):
        return found
    try:
        frozen = found if isinstance(found, Frozen) else _FROZEN.decode(found)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"access: {error}") from None
    return LoadedAccess(frozen, Records(frozen.records))
