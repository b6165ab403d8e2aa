"""What tokens were refused, or would be if access control were enforced: the rules they lack.

Kept by token, so that it is known what has to be allowed. Agents tell it to the servers
(`reports.py`).
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, Literal

from msgspec import Struct

from svcmesh.acl.authorizer import (
    WHOLE,
    AccessLevel,
    Authorizer,
    Readable,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
    Rule,
)
from svcmesh.errors import DecodeError
from svcmesh.lib.golang.strings import quote
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc.bodies import read_untrusted

NAMES_MAX: Final = 20
"""Of one kind for one token; with more, a rule about what many begin with takes their place."""
NAME_CHARS_MAX: Final = 200
"""Of a longer name, a rule about what it begins with is missing."""
DENIALS_MAX: Final = 10_000
"""Kinds of all tokens together; those that nobody has met for the longest time go first."""

UTC_END: Final = 2**33
"""Later times are none that anybody has seen."""

Key = tuple[str, Resource, AccessLevel]
"""The accessor, and what it lacks."""

_Access = Literal["DENY", "READ", "LIST", "WRITE"]
_Packed = tuple[str, Resource, _Access, float, float, int, list[tuple[str, bool]]]
"""A key, when it was missing first and last, how often, and the names, each with whether it is a
prefix."""


class DenialStats(Struct):
    """How often a rule was missing, and when."""

    is_prefix: bool
    """Whether it is about all names that begin so."""
    since_utc: float
    last_utc: float
    count: int = 0

    def add(self, other: "DenialStats") -> None:
        """Take in another one, which this one includes."""
        self.since_utc = min(self.since_utc, other.since_utc)
        self.last_utc = max(self.last_utc, other.last_utc)
        self.count += other.count


class Denial(Struct):
    """One kind of thing that a token lacks."""

    names: dict[str, DenialStats] = {}

    def find(self, name: str, *, is_prefix: bool = False) -> DenialStats | None:
        """The missing rule that a name, or all that begin with it, would need."""
        found = self.names.get(name)
        if found is not None and (found.is_prefix or not is_prefix):
            return found
        for one, lack in self.names.items():
            if lack.is_prefix and name.startswith(one):
                return lack
        return None

    def add(self, name: str, lack: DenialStats) -> None:
        """Take in that a rule was missing."""
        if len(name) > NAME_CHARS_MAX:
            name, lack.is_prefix = name[:NAME_CHARS_MAX], True
        if (found := self.find(name, is_prefix=lack.is_prefix)) is not None:
            found.add(lack)
            return
        if lack.is_prefix:
            self._sum_up(name, lack)
        else:
            self.names[name] = lack
        if len(self.names) > NAMES_MAX:
            alike: dict[str, list[str]] = {}
            for one in self.names:
                alike.setdefault(one[:1], []).append(one)
            most = max(alike.values(), key=len)
            # Letter by letter: names are no paths.
            self._sum_up(os.path.commonprefix(most if len(most) > 1 else [*self.names]))  # noqa: RUF071  # no paths

    def _sum_up(self, prefix: str, lack: DenialStats | None = None) -> None:
        alike = [self.names.pop(one) for one in [*self.names] if one.startswith(prefix)]
        whole = lack or DenialStats(True, alike[0].since_utc, alike[0].last_utc)
        for one in alike:
            whole.add(one)
        self.names[prefix] = whole


class Denials:
    """What one agent, or many together, have noted. `clock` gives the time in seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._denials: BoundedDict[Key, Denial] = BoundedDict(DENIALS_MAX)
        self.noted = 0
        """How often something was missing."""
        self.version = 0
        """Rises when another rule is missing."""

    def note(self, accessor: str, need: RequiredAccess) -> None:
        """Note that a token lacks a right."""
        now_utc, is_tree = self._clock(), isinstance(need, RequiredPrefixAccess)
        denial = self._touch((accessor, need.resource, need.access))
        self.noted += 1
        if (found := denial.find(need.name, is_prefix=is_tree)) is None:
            self.version += 1
            denial.add(need.name, DenialStats(is_tree, now_utc, now_utc, 1))
        else:
            found.last_utc = now_utc
            found.count += 1

    def _touch(self, key: Key) -> Denial:
        denial = self._denials[key] = self._denials.get(key) or Denial()
        return denial

    def pack(self) -> list[Any]:
        """All of them, for a file or another agent."""
        return [
            [accessor, resource.value, access.name, one.since_utc, one.last_utc, one.count,
             [[name, one.is_prefix]]]
            for (accessor, resource, access), denial in self._denials.items()
            for name, one in denial.names.items()
        ]  # fmt: skip

    def merge_untrusted(self, packed: object) -> None:
        """Add what `pack` gave, here or elsewhere.

        Raises:
            DecodeError: It is something else.
        """
        rows: list[_Packed] = read_untrusted(packed, list[_Packed], "denials")
        for accessor, resource, access, since, last, count, names in rows:
            if not 0 <= since <= last < UTC_END:
                raise DecodeError("denials", "a time out of range")
            denial = self._touch((accessor, resource, AccessLevel[access]))
            # Earlier releases have all names of a kind in one row.
            for number, (name, is_prefix) in enumerate(names):
                denial.add(name, DenialStats(is_prefix, since, last, 0 if number else count))

    def by_token(self) -> Mapping[str, list[tuple[Resource, AccessLevel, Denial]]]:
        """By accessor, the one that was met last at the end."""
        found: dict[str, list[tuple[Resource, AccessLevel, Denial]]] = {}
        for (accessor, resource, access), one in self._denials.items():
            found.setdefault(accessor, []).append((resource, access, one))
        return found


def missing_rules(
    denials: Iterable[tuple[Resource, AccessLevel, Denial]], rights: Authorizer | None = None
) -> list[tuple[str, DenialStats]]:
    """The smallest rules that would have allowed it, as they are written in a policy.

    Without those that `rights` have by now.
    """
    wanted: dict[tuple[Resource, str, bool], tuple[AccessLevel, DenialStats]] = {}
    for resource, access, name, lack in _lacking(denials, rights):
        key = (resource, name, lack.is_prefix)
        most, whole = wanted.get(
            key, (access, DenialStats(lack.is_prefix, lack.since_utc, lack.last_utc))
        )
        whole.add(lack)
        wanted[key] = max(access, most), whole
    return [
        (rule_text(Rule(resource, name, is_prefix, access)), lack)
        for (resource, name, is_prefix), (access, lack) in sorted(
            wanted.items(), key=lambda one: (one[0][0].value, *one[0][1:])
        )
    ]


def _lacking(
    denials: Iterable[tuple[Resource, AccessLevel, Denial]], rights: Authorizer | None
) -> Iterator[tuple[Resource, AccessLevel, str, DenialStats]]:
    for resource, access, denial in denials:
        for name, lack in denial.names.items():
            if rights is not None:
                allows = rights.allows_tree if lack.is_prefix else rights.allows
                if allows(resource, access, name):
                    continue
            yield resource, access, name, lack


def rule_text(rule: Rule) -> str:
    """A rule as it is written in a policy."""
    policy = rule.access.name.lower()
    if rule.resource in WHOLE:
        return f'{rule.resource.value} = "{policy}"'
    kind = f"{rule.resource.value}_prefix" if rule.is_prefix else rule.resource.value
    return f'{kind} {quote(rule.name)} {{ policy = "{policy}" }}'


class PermissiveAuthorizer(Authorizer):
    """Allows everything but access control itself, and notes what `rights` would not have.

    Who could change that now, or read its secrets, would be let in when it is enforced.
    """

    def __init__(
        self, rights: Authorizer, accessor: str, denials: Denials, *, edition: int = 0
    ) -> None:
        """With another `edition` kept answers are made anew, and what is left out noted again."""
        super().__init__(())
        self._edition = edition
        self.strict = rights
        """What would count if it were enforced."""
        self._accessor, self._denials = accessor, denials

    def allows(self, resource: Resource, access: AccessLevel, name: str = "") -> bool:
        """Whether it is allowed as long as nothing is enforced."""
        if self.strict.allows(resource, access, name):
            return True
        self._denials.note(self._accessor, RequiredAccess(resource, access, name))
        return resource is not Resource.ACL

    def allows_tree(self, resource: Resource, access: AccessLevel, prefix: str) -> bool:
        """Always: reads are not refused as long as nothing is enforced."""
        if not self.strict.allows_tree(resource, access, prefix):
            self._denials.note(self._accessor, RequiredPrefixAccess(resource, access, prefix))
        return True

    def deciding(self, resource: Resource, name: str = "") -> Rule | None:
        """The rule that would decide."""
        return self.strict.deciding(resource, name)

    def rules(self) -> list[Rule]:
        """The rules that would count."""
        return self.strict.rules()

    def readable(self, resource: Resource) -> Readable:
        """The readable names, different for each token so that each is asked about what it gets."""
        readable = self.strict.readable(resource)
        if self.reads_all(resource):
            return readable
        return readable | {(f"{self._accessor} {self._edition}", False, True)}

    def reads_all(self, resource: Resource) -> bool:
        """Whether all could be read if rights were enforced: what would be left out is noted."""
        return self.strict.reads_all(resource)


def strict(rights: Authorizer) -> Authorizer:
    """The rights themselves, where everything is allowed for now."""
    return rights.strict if isinstance(rights, PermissiveAuthorizer) else rights
