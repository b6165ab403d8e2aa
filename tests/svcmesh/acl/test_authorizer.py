"""Compares the authorizer with a naive implementation of Consul's documented rules."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.acl.authorizer import ALL_READABLE, EVERYTHING, AccessLevel, Authorizer, Resource, Rule

NAMES = st.text("ab/", max_size=4)
RULES = st.lists(
    st.builds(Rule, st.just(Resource.KEY), NAMES, st.booleans(), st.sampled_from(AccessLevel)),
    max_size=8,
)
DEFAULTS = st.sampled_from([AccessLevel.DENY, AccessLevel.WRITE])


def allowed(rules: list[Rule], default: AccessLevel, name: str) -> AccessLevel:
    """Return the access for `name`: exact match, then longest prefix, then precedence."""
    matching = [
        rule
        for rule in rules
        if rule.name == name or (rule.is_prefix and name.startswith(rule.name))
    ]
    if not matching:
        return default

    def closeness(rule: Rule) -> tuple[bool, int]:
        return (not rule.is_prefix, len(rule.name))

    closest = max(closeness(rule) for rule in matching)
    levels = {rule.access for rule in matching if closeness(rule) == closest}
    order = (AccessLevel.DENY, AccessLevel.WRITE, AccessLevel.LIST, AccessLevel.READ)
    return next(access for access in order if access in levels)


@given(rules=RULES, default=DEFAULTS, name=NAMES, access=st.sampled_from(list(AccessLevel)[1:]))
def test_most_specific_rule_wins_and_ties_follow_precedence(rules, default, name, access):
    authorizer = Authorizer(rules, default=default)
    assert authorizer.allows(Resource.KEY, access, name) == (
        allowed(rules, default, name) >= access
    )


@given(rules=RULES, default=DEFAULTS, prefix=NAMES, rest=NAMES)
def test_access_to_a_prefix_implies_access_to_every_name_under_it(rules, default, prefix, rest):
    authorizer = Authorizer(rules, default=default)
    if authorizer.allows_tree(Resource.KEY, AccessLevel.WRITE, prefix):
        assert authorizer.allows(Resource.KEY, AccessLevel.WRITE, prefix + rest)


@given(one=RULES, other=RULES, default=DEFAULTS)
def test_readable_sets_are_equal_exactly_when_tokens_can_read_the_same_names(one, other, default):
    first, second = Authorizer(one, default=default), Authorizer(other, default=default)
    # Any difference is visible at a rule's name, just under it, or at an unrelated name.
    names = {"z"} | {rule.name + end for rule in one + other for end in ("", "z")}
    same = all(
        first.allows(Resource.KEY, AccessLevel.READ, name)
        == second.allows(Resource.KEY, AccessLevel.READ, name)
        for name in names
    )
    assert (first.readable(Resource.KEY) == second.readable(Resource.KEY)) == same


def test_default_allow_does_not_grant_acl_access():
    authorizer = Authorizer((), default=AccessLevel.WRITE)
    assert authorizer.allows(Resource.SERVICE, AccessLevel.WRITE, "web")
    assert not authorizer.allows(Resource.ACL, AccessLevel.READ)


@pytest.mark.parametrize("resource", Resource)
def test_everything_is_allowed_when_acls_are_disabled(resource):
    assert EVERYTHING.allows(resource, AccessLevel.WRITE, "anything")
    assert EVERYTHING.readable(resource) == ALL_READABLE
