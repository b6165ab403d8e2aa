"""Evaluates a token's permissions from the merged rules of all its policies.

An exact-match rule takes precedence, then the longest matching prefix rule, then the default
policy. If several policies have a rule for the same name, the order of precedence is deny, write,
list, read. Consul behaves the same way.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum, StrEnum
from typing import Final, NamedTuple


class Resource(StrEnum):
    """The resource types of ACL rules, as named in policies."""

    ACL = "acl"
    AGENT = "agent"
    EVENT = "event"
    INTENTION = "intention"
    """Set by the `intentions` field of a service rule."""
    KEY = "key"
    KEYRING = "keyring"
    MESH = "mesh"
    NODE = "node"
    OPERATOR = "operator"
    PEERING = "peering"
    QUERY = "query"
    SERVICE = "service"
    SESSION = "session"

    __hash__ = object.__hash__
    """Enum's default hash is implemented in Python, which is slow on this hot path."""


OPERATOR_SUBSETS: Final = frozenset({Resource.MESH, Resource.PEERING})
"""Resources to which the `operator` rule applies if a token has no rule for them."""
UNNAMED_RESOURCES: Final = OPERATOR_SUBSETS | {Resource.ACL, Resource.KEYRING, Resource.OPERATOR}
"""Resources whose rules have no name, such as `operator = "read"`."""


class AccessLevel(IntEnum):
    """The access that an ACL rule grants. Each level includes the lower levels."""

    DENY = 0
    READ = 1
    LIST = 2
    """List all keys under a prefix. Required only with `acl.enable_key_list_policy`."""
    WRITE = 3


class Rule(NamedTuple):
    """One rule of a policy."""

    resource: Resource
    name: str
    """Empty for `UNNAMED_RESOURCES`."""
    is_prefix: bool
    access: AccessLevel
    policy: str = ""
    """The name of the policy that contains the rule, for diagnostics."""


class RequiredAccess(NamedTuple):
    """An ACL permission that a request requires."""

    resource: Resource
    access: AccessLevel
    name: str = ""


class RequiredPrefixAccess(RequiredAccess):
    """An ACL permission that is required on every name that starts with `name`."""

    __slots__ = ()


Readable = frozenset[tuple[str, bool, bool]]
"""The readable names of a resource, as a set of (name, is prefix, is readable).

Two sets are equal exactly when they allow the same names, so they can serve as cache keys.
"""


class Authorizer:
    """An immutable set of ACL rules that decides whether an access is allowed."""

    def __init__(
        self,
        rules: Iterable[Rule],
        *,
        default: AccessLevel = AccessLevel.DENY,
        manages: bool = False,
    ) -> None:
        """Merge `rules`. `default` applies to names that match no rule.

        `default` applies to the `acl` resource only if `manages` is true.
        """
        self._default, self._manages = default, manages
        self._tables: dict[Resource, _Table] = {}
        for rule in rules:
            self._tables.setdefault(rule.resource, _Table()).add(rule)
        if (given := self._tables.get(Resource.INTENTION)) is not None:
            services = self._tables.get(Resource.SERVICE, _Table())
            for rule in services.rules():
                if not given.has(rule):
                    given.add(_implied_intention_rule(rule))
        self._readable: dict[Resource, Readable] = {}
        self._readable_together: dict[tuple[Resource, ...], tuple[Readable, ...]] = {}

    def allows(self, resource: Resource, access: AccessLevel, name: str = "") -> bool:
        """Return whether the rules grant at least `access` on the resource called `name`."""
        rule = self.matching_rule(resource, name)
        return (self._default_access(resource) if rule is None else rule.access) >= access

    def missing(self, need: RequiredAccess) -> RequiredAccess | None:
        """Return `need` if that permission is denied, or None if it is granted."""
        allows = self.allows_tree if isinstance(need, RequiredPrefixAccess) else self.allows
        return None if allows(*need) else need

    def matching_rule(self, resource: Resource, name: str = "") -> Rule | None:
        """Return the rule that applies to `name`, or None if the default policy applies."""
        table = self._tables.get(resource)
        if table is not None:
            return table.matching_rule(name)
        if resource is Resource.INTENTION:
            rule = self.matching_rule(Resource.SERVICE, name)
            return None if rule is None else _implied_intention_rule(rule)
        return self.matching_rule(Resource.OPERATOR) if resource in OPERATOR_SUBSETS else None

    def allows_tree(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Return whether `access` is granted on every name that starts with `prefix`.

        If a token has no rule for intentions, mesh or peering, this uses the default policy for
        them, whereas `allows` falls back to the `service` or `operator` rules.
        """
        return all(allowed >= access for allowed in self._in_tree(resource, prefix))

    def allows_some(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Return whether `access` might be granted on some name that starts with `prefix`."""
        return any(allowed >= access for allowed in self._in_tree(resource, prefix))

    def _in_tree(self, resource: Resource, prefix: str) -> Iterator[AccessLevel]:
        """Yield the access level that `prefix` inherits, then that of each rule under it."""
        table = self._tables.get(resource)
        above = None if table is None else table.longest_prefix(prefix)
        yield self._default_access(resource) if above is None else above.access
        if table is not None:
            yield from (rule.access for rule in table.rules() if rule.name.startswith(prefix))

    def with_rules(self, rules: Iterable[Rule]) -> "Authorizer":
        """Return a new authorizer with `rules` added. For the same name, deny takes precedence."""
        return Authorizer((*self.rules(), *rules), default=self._default, manages=self._manages)

    def rules(self) -> list[Rule]:
        """Return the effective rules: for each name, the rule with the highest precedence."""
        return [rule for table in self._tables.values() for rule in table.rules()]

    def readable(self, resource: Resource) -> Readable:
        """Return a canonical description of which names of `resource` the token can read.

        Tokens that can read the same names get equal results, so the result can be a cache key.
        """
        found = self._readable.get(resource)
        if found is None:
            found = self._readable[resource] = self._reduce(resource)
        return found

    def readable_together(self, resources: tuple[Resource, ...]) -> tuple[Readable, ...]:
        """Return `readable` for each of `resources`. Cached, because every request needs it."""
        found = self._readable_together.get(resources)
        if found is None:
            found = self._readable_together[resources] = tuple(map(self.readable, resources))
        return found

    def reads_all(self, resource: Resource) -> bool:
        """Return whether every name of `resource` is readable, so results need no filtering."""
        return self.readable(resource) == ALL_READABLE

    def _default_access(self, resource: Resource) -> AccessLevel:
        # As in Consul, a default policy of "allow" does not grant access to the ACL system.
        return AccessLevel.DENY if resource is Resource.ACL and not self._manages else self._default

    def _reduce(self, resource: Resource) -> Readable:
        """Compute `readable`, omitting each rule that agrees with the next shorter prefix."""
        prefixes: dict[str, bool] = {"": self._default_access(resource) >= AccessLevel.READ}
        table = self._tables.get(resource, _Table())
        for rule in sorted(table.prefixes.values(), key=lambda rule: len(rule.name)):
            may_read = rule.access >= AccessLevel.READ
            if not rule.name or _nearest(prefixes, rule.name) != may_read:
                prefixes[rule.name] = may_read
        reduced = {(name, True, may_read) for name, may_read in prefixes.items()}
        for rule in table.exact.values():
            may_read = rule.access >= AccessLevel.READ
            if _nearest(prefixes, rule.name) != may_read:
                reduced.add((rule.name, False, may_read))
        # Most tokens share this object, and cache lookups by identity are faster than by equality.
        return ALL_READABLE if reduced == ALL_READABLE else frozenset(reduced)


ALL_READABLE: Final[Readable] = frozenset({("", True, True)})

EVERYTHING: Final = Authorizer((), default=AccessLevel.WRITE, manages=True)
"""The authorizer for all requests while ACLs are disabled."""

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
        """The distinct prefix lengths, longest first."""

    def add(self, rule: Rule) -> None:
        table = self.prefixes if rule.is_prefix else self.exact
        other = table.get(rule.name)
        if other is not None and _STRICTEST[other.access] >= _STRICTEST[rule.access]:
            return
        table[rule.name] = rule
        if rule.is_prefix and len(rule.name) not in self._lengths:
            self._lengths = sorted([*self._lengths, len(rule.name)], reverse=True)

    def has(self, rule: Rule) -> bool:
        """Return whether the table has a rule with the same name and match type as `rule`."""
        return rule.name in (self.prefixes if rule.is_prefix else self.exact)

    def rules(self) -> list[Rule]:
        return [*self.exact.values(), *self.prefixes.values()]

    def matching_rule(self, name: str) -> Rule | None:
        return self.exact.get(name) or self.longest_prefix(name)

    def longest_prefix(self, name: str) -> Rule | None:
        for length in self._lengths:
            if length <= len(name) and (rule := self.prefixes.get(name[:length])) is not None:
                return rule
        return None


def to_wire_name(resource: Resource, name: str) -> tuple[Resource, str]:
    """Encode `mesh` and `peering` as names under `operator`, for other agents and for files.

    Earlier releases cannot decode these resources, and never look up a name under `operator`.
    """
    return (Resource.OPERATOR, resource.value) if resource in OPERATOR_SUBSETS else (resource, name)


def from_wire_name(resource: Resource, name: str) -> tuple[Resource, str]:
    """Reverse `to_wire_name`."""
    if resource is Resource.OPERATOR and name in (Resource.MESH.value, Resource.PEERING.value):
        return Resource(name), ""
    return resource, name


def _implied_intention_rule(rule: Rule) -> Rule:
    """Return the intention rule implied by a service rule that has no `intentions` field."""
    access = min(rule.access, AccessLevel.READ)
    return rule._replace(resource=Resource.INTENTION, access=access)


def _nearest(verdicts: Mapping[str, bool], name: str) -> bool:
    """Return the value for the longest prefix of `name`. `verdicts` must contain ""."""
    while name not in verdicts:
        name = name[:-1]
    return verdicts[name]
