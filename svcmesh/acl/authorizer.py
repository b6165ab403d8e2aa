"""What the bearer of a token may do: the rules of all its policies as one table.

For a name, the rule for exactly this name decides, else that of the longest prefix, else the
default. Where several policies have the same rule, the strictest does: deny, then write, list,
read. All as in Consul.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum, StrEnum
from typing import Final, NamedTuple


class Resource(StrEnum):
    """What rules are about, by the names that they have in a policy."""

    ACL = "acl"
    AGENT = "agent"
    EVENT = "event"
    INTENTION = "intention"
    """Who may call a service. Rules say it beside those of the service, as `intentions`."""
    KEY = "key"
    KEYRING = "keyring"
    NODE = "node"
    OPERATOR = "operator"
    QUERY = "query"
    SERVICE = "service"
    SESSION = "session"

    __hash__ = object.__hash__
    """An enum's own is written in Python, and each request needs some."""


WHOLE: Final = frozenset({Resource.ACL, Resource.KEYRING, Resource.OPERATOR})
"""There is one of each: their rules have no name."""


class AccessLevel(IntEnum):
    """How much is allowed; each includes those before it."""

    DENY = 0
    READ = 1
    LIST = 2
    """All keys below a prefix at once. Asked for only with `acl.enable_key_list_policy`."""
    WRITE = 3


class Rule(NamedTuple):
    """One rule of a policy."""

    resource: Resource
    name: str
    """Empty for a resource of `WHOLE`."""
    is_prefix: bool
    access: AccessLevel
    policy: str = ""
    """Whose it is, for whoever asks why."""


class RequiredAccess(NamedTuple):
    """What a request takes."""

    resource: Resource
    access: AccessLevel
    name: str = ""


class RequiredPrefixAccess(RequiredAccess):
    """What it takes of all names that begin with `name`."""

    __slots__ = ()


Readable = frozenset[tuple[str, bool, bool]]
"""Which names of a resource may be read: name, whether it is a prefix, and the verdict.

Two are equal exactly when they allow the same, so answers can be kept by them.
"""


class Authorizer:
    """Answers whether something is allowed. Never changes."""

    def __init__(
        self,
        rules: Iterable[Rule],
        *,
        default: AccessLevel = AccessLevel.DENY,
        manages: bool = False,
    ) -> None:
        """`default` is for names without a rule; `manages`: also for access control itself."""
        self._default, self._manages = default, manages
        self._tables: dict[Resource, _Table] = {}
        for rule in rules:
            self._tables.setdefault(rule.resource, _Table()).add(rule)
        if (given := self._tables.get(Resource.INTENTION)) is not None:
            services = self._tables.get(Resource.SERVICE, _Table())
            for rule in services.rules():
                if not given.has(rule):
                    given.add(_of_intentions(rule))
        self._readable: dict[Resource, Readable] = {}
        self._readable_together: dict[tuple[Resource, ...], tuple[Readable, ...]] = {}

    def allows(self, resource: Resource, access: AccessLevel, name: str = "") -> bool:
        """Whether this much of `name` is allowed."""
        rule = self.deciding(resource, name)
        return (self._unruled(resource) if rule is None else rule.access) >= access

    def missing(self, need: RequiredAccess) -> RequiredAccess | None:
        """The need, if it is not allowed."""
        allows = self.allows_tree if isinstance(need, RequiredPrefixAccess) else self.allows
        return None if allows(*need) else need

    def deciding(self, resource: Resource, name: str = "") -> Rule | None:
        """The rule that decides about `name`; None: the default does."""
        table = self._tables.get(resource)
        if table is not None:
            return table.deciding(name)
        if resource is Resource.INTENTION:
            rule = self.deciding(Resource.SERVICE, name)
            return None if rule is None else _of_intentions(rule)
        return None

    def allows_tree(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Whether this much is allowed of every name that begins with `prefix`."""
        return all(allowed >= access for allowed in self._in_tree(resource, prefix))

    def allows_some(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Whether this much may be allowed of any name that begins with `prefix`."""
        return any(allowed >= access for allowed in self._in_tree(resource, prefix))

    def _in_tree(self, resource: Resource, prefix: str) -> Iterator[AccessLevel]:
        """What is allowed of names that begin with `prefix`, by the rule above it and their own."""
        table = self._tables.get(resource)
        above = None if table is None else table.longest_prefix(prefix)
        yield self._unruled(resource) if above is None else above.access
        if table is not None:
            yield from (rule.access for rule in table.rules() if rule.name.startswith(prefix))

    def with_more(self, rules: Iterable[Rule]) -> "Authorizer":
        """These rights, and what other rules allow; what one of both denies is denied."""
        return Authorizer((*self.rules(), *rules), default=self._default, manages=self._manages)

    def rules(self) -> list[Rule]:
        """The rules that count: of several for one name the strictest."""
        return [rule for table in self._tables.values() for rule in table.rules()]

    def readable(self, resource: Resource) -> Readable:
        """Which names may be read."""
        found = self._readable.get(resource)
        if found is None:
            found = self._readable[resource] = self._reduce(resource)
        return found

    def readable_together(self, resources: tuple[Resource, ...]) -> tuple[Readable, ...]:
        """`readable` of each; asked for every request about the same few of them."""
        found = self._readable_together.get(resources)
        if found is None:
            found = self._readable_together[resources] = tuple(map(self.readable, resources))
        return found

    def reads_all(self, resource: Resource) -> bool:
        """Whether every name may be read, so that there is nothing to leave out."""
        return self.readable(resource) == ALL_READABLE

    def _unruled(self, resource: Resource) -> AccessLevel:
        # As in Consul, "allow" by default does not open access control itself.
        return AccessLevel.DENY if resource is Resource.ACL and not self._manages else self._default

    def _reduce(self, resource: Resource) -> Readable:
        """Leave out each rule that says what the next shorter prefix says anyway."""
        kept: dict[str, bool] = {"": self._unruled(resource) >= AccessLevel.READ}
        table = self._tables.get(resource, _Table())
        for rule in sorted(table.prefixes.values(), key=lambda one: len(one.name)):
            may_read = rule.access >= AccessLevel.READ
            if not rule.name or _nearest(kept, rule.name) != may_read:
                kept[rule.name] = may_read
        reduced = {(name, True, may_read) for name, may_read in kept.items()}
        for rule in table.exact.values():
            may_read = rule.access >= AccessLevel.READ
            if _nearest(kept, rule.name) != may_read:
                reduced.add((rule.name, False, may_read))
        # The same object for most tokens: it is found by in less time than an equal one.
        return ALL_READABLE if reduced == ALL_READABLE else frozenset(reduced)


ALL_READABLE: Final[Readable] = frozenset({("", True, True)})

EVERYTHING: Final = Authorizer((), default=AccessLevel.WRITE, manages=True)
"""For everybody while access control is off."""

_STRICTEST: Final[Mapping[AccessLevel, int]] = {
    AccessLevel.READ: 0,
    AccessLevel.LIST: 1,
    AccessLevel.WRITE: 2,
    AccessLevel.DENY: 3,
}


class _Table:
    """The rules for one resource."""

    def __init__(self) -> None:
        self.exact: dict[str, Rule] = {}
        self.prefixes: dict[str, Rule] = {}
        self._lengths: list[int] = []
        """Of the prefixes, the longest first."""

    def add(self, rule: Rule) -> None:
        table = self.prefixes if rule.is_prefix else self.exact
        other = table.get(rule.name)
        if other is not None and _STRICTEST[other.access] >= _STRICTEST[rule.access]:
            return
        table[rule.name] = rule
        if rule.is_prefix and len(rule.name) not in self._lengths:
            self._lengths = sorted([*self._lengths, len(rule.name)], reverse=True)

    def has(self, rule: Rule) -> bool:
        """Whether there is one for the same names."""
        return rule.name in (self.prefixes if rule.is_prefix else self.exact)

    def rules(self) -> list[Rule]:
        return [*self.exact.values(), *self.prefixes.values()]

    def deciding(self, name: str) -> Rule | None:
        return self.exact.get(name) or self.longest_prefix(name)

    def longest_prefix(self, name: str) -> Rule | None:
        for length in self._lengths:
            if length <= len(name) and (rule := self.prefixes.get(name[:length])) is not None:
                return rule
        return None


def _of_intentions(rule: Rule) -> Rule:
    """What a rule for services says of their intentions, if it says nothing else."""
    access = min(rule.access, AccessLevel.READ)
    return rule._replace(resource=Resource.INTENTION, access=access)


def _nearest(verdicts: Mapping[str, bool], name: str) -> bool:
    """The verdict of the longest prefix of `name`; there is one for the empty prefix."""
    while name not in verdicts:
        name = name[:-1]
    return verdicts[name]
