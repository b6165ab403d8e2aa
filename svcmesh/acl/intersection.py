"""Computes the permissions that two versions of a token have in common."""

from collections.abc import Iterator, Sequence
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule

_UNUSED_SUFFIX: Final = "\U0010ffff"
"""Appended to a prefix, this gives a name that no longer rule matches."""


def intersection(authorizer: Authorizer, rules: Sequence[Rule]) -> Authorizer:
    """Return an authorizer that allows only what both `authorizer` and `rules` allow.

    `rules` get the default policy of `authorizer`. The result can allow less than both do if the
    names of two rules differ only in case.
    """
    both = authorizer, Authorizer(rules, default=authorizer.default)
    given = *authorizer.rules(), *rules

    def common_access(resource: Resource, name: str) -> AccessLevel:
        return max(
            level for level in AccessLevel if all(one.allows(resource, level, name) for one in both)
        )

    def common_rules() -> Iterator[Rule]:
        for resource in Resource:
            # Service rules imply intention rules.
            sources = resource, Resource.SERVICE if resource is Resource.INTENTION else resource
            for name in sorted({"", *(rule.name for rule in given if rule.resource in sources)}):
                yield Rule(resource, name, False, common_access(resource, name))
                yield Rule(resource, name, True, common_access(resource, name + _UNUSED_SUFFIX))

    return Authorizer(common_rules(), default=authorizer.default)
