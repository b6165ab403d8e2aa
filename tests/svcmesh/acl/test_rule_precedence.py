"""The precedence among a token's rules for the same name."""

from itertools import combinations

import pytest

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule

PRECEDENCE = (AccessLevel.DENY, AccessLevel.WRITE, AccessLevel.LIST, AccessLevel.READ)


@pytest.mark.parametrize("is_prefix", [False, True])
@pytest.mark.parametrize(("winner", "loser"), list(combinations(PRECEDENCE, 2)))
def test_precedence_is_deny_write_list_read_in_any_order_of_policies(winner, loser, is_prefix):
    rules = [Rule(Resource.KEY, "k", is_prefix, access) for access in (winner, loser)]
    for authorizer in (Authorizer(rules), Authorizer(reversed(rules))):
        granted = [level for level in AccessLevel if authorizer.allows(Resource.KEY, level, "k")]
        assert max(granted) is winner


def test_service_rule_implies_an_intention_rule_unless_one_is_given_for_that_name():
    authorizer = Authorizer(
        [
            Rule(Resource.SERVICE, "", True, AccessLevel.WRITE),
            Rule(Resource.INTENTION, "", True, AccessLevel.WRITE),
            Rule(Resource.SERVICE, "db", False, AccessLevel.WRITE),
            Rule(Resource.SERVICE, "vault", False, AccessLevel.DENY),
        ]
    )
    assert authorizer.allows(Resource.INTENTION, AccessLevel.WRITE, "web")
    assert authorizer.allows(Resource.INTENTION, AccessLevel.READ, "db")
    assert not authorizer.allows(Resource.INTENTION, AccessLevel.WRITE, "db")
    assert not authorizer.allows(Resource.INTENTION, AccessLevel.READ, "vault")
