"""Rules restrict every spelling of a name, and cache keys reflect read permissions."""

import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.acl.authorizer import Authorizer, Resource, Rule
from tests.svcmesh.acl.authorizers import DENY, READ, WRITE, authorizer_of

CASELESS = ["service", "node", "agent", "session", "query"]


@pytest.mark.parametrize("resource", CASELESS)
@pytest.mark.parametrize("rule", ['{} "orders"', '{} "ORDERS"', '{}_prefix "oRd"'])
@pytest.mark.parametrize("name", ["orders", "Orders", "order\N{LATIN SMALL LETTER LONG S}"])
def test_deny_rule_covers_every_spelling(resource: str, rule: str, name: str) -> None:
    denial = rule.format(resource) + ' { policy = "deny" }\n'
    for authorizer in (
        authorizer_of(denial, WRITE),
        authorizer_of(denial + f'{resource}_prefix "" {{ policy = "write" }}'),
        authorizer_of(denial + f'{resource}_prefix "O" {{ policy = "write" }}', WRITE),
    ):
        assert not authorizer.allows(Resource(resource), READ, name)
        assert not authorizer.allows_tree(Resource(resource), READ, name[:2])
        assert authorizer.matching_rule(Resource(resource), name).access is DENY
        assert authorizer.allows(Resource(resource), WRITE, "other")


def test_deny_rule_covers_the_uppercase_and_lowercase_of_every_letter() -> None:
    for letter in map(chr, range(min(sys.maxunicode, 0x2200))):
        if letter.lower() != letter.upper():
            authorizer = Authorizer([Rule(Resource.NODE, letter, False, DENY)], default=WRITE)
            for name in letter.lower(), letter.upper():
                assert not authorizer.allows(Resource.NODE, READ, name), letter


@pytest.mark.parametrize("resource", CASELESS)
def test_rule_grants_access_only_to_its_own_spelling(resource: str) -> None:
    authorizer = authorizer_of(
        f'{resource} "Web" {{ policy = "write" }}\n{resource}_prefix "db" {{ policy = "write" }}'
    )
    names = ["Web", "web", "db1", "DB1"]
    assert [one for one in names if authorizer.allows(Resource(resource), WRITE, one)] == names[::2]


def test_read_only_rule_covers_every_spelling() -> None:
    authorizer = authorizer_of('service "orders" { policy = "read" }', WRITE)
    assert authorizer.allows(Resource.SERVICE, READ, "Orders")
    assert not authorizer.allows(Resource.SERVICE, WRITE, "Orders")


@pytest.mark.parametrize("body", ['policy = "deny"', 'policy = "read" intentions = "deny"'])
def test_denied_intentions_cover_every_spelling_and_the_wildcard(body: str) -> None:
    everything = 'service_prefix "" { policy = "write" intentions = "write" }\n'
    assert authorizer_of(everything).allows(Resource.INTENTION, WRITE, "*")
    authorizer = authorizer_of(everything + f'service "db" {{ {body} }}')
    assert not authorizer.allows(Resource.INTENTION, READ, "DB")
    assert not authorizer.allows(Resource.INTENTION, WRITE, "*")
    assert authorizer.allows(Resource.INTENTION, READ, "*")


@pytest.mark.parametrize("resource", ["key", "event"])
def test_keys_and_events_are_case_sensitive(resource: str) -> None:
    authorizer = authorizer_of(f'{resource}_prefix "app" {{ policy = "deny" }}', WRITE)
    assert authorizer.allows(Resource(resource), WRITE, "App")


def test_implied_rules_are_part_of_the_cache_key() -> None:
    reader = authorizer_of('operator = "read"\nservice_prefix "" { policy = "read" }')
    denied = authorizer_of('service_prefix "" { policy = "read" intentions = "deny" }')
    for resource in Resource.INTENTION, Resource.MESH, Resource.PEERING:
        assert reader.readable(resource) != denied.readable(resource)
    assert reader.reads_all(Resource.INTENTION)
    assert not authorizer_of('service "db" { policy = "deny" }', WRITE).reads_all(
        Resource.INTENTION
    )


def test_cache_key_distinguishes_a_denial_of_another_spelling() -> None:
    reader = 'service "Web" { policy = "read" }\n'
    one, other = authorizer_of(reader), authorizer_of(reader + 'service "web" { policy = "deny" }')
    assert one.readable(Resource.SERVICE) != other.readable(Resource.SERVICE)


RULES = st.lists(
    st.builds(
        Rule,
        st.sampled_from([Resource.SERVICE, Resource.INTENTION]),
        st.text("aA", max_size=2),
        st.booleans(),
        st.sampled_from([DENY, READ]),
    ),
    max_size=4,
)


@given(shared=RULES, extra=RULES, default=st.sampled_from([DENY, WRITE]))
def test_tokens_with_equal_cache_keys_read_the_same_names(shared, extra, default):
    one, other = Authorizer(shared, default=default), Authorizer(shared + extra, default=default)
    names = [start + end for start in ("", "a", "A", "aa", "aA", "Aa", "AA") for end in ("", "z")]
    for resource in Resource.SERVICE, Resource.INTENTION:
        first, second = ([a.allows(resource, READ, n) for n in names] for a in (one, other))
        assert first == second or one.readable(resource) != other.readable(resource)
        assert all(first) == one.reads_all(resource)
