"""While ACLs are not enforced, access to a whole prefix is allowed and recorded."""

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredPrefixAccess, Resource
from svcmesh.acl.denials import Denials, PermissiveAuthorizer, missing_rules
from svcmesh.acl.result_filter import ResultFilter
from tests.svcmesh.api.acl_fakes import rules


def test_recursive_write_that_enforcement_would_deny_is_allowed_and_recorded() -> None:
    denials = Denials(lambda: 1.0)
    authorizer = PermissiveAuthorizer(Authorizer(()), "accessor", denials, version=0)
    assert authorizer.missing(RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, "app/")) is None
    assert list(denials.by_token()) == ["accessor"]


def test_listing_prepared_queries_does_not_record_acl_write_as_missing() -> None:
    denials = Denials(lambda: 1.0)
    authorizer = PermissiveAuthorizer(Authorizer(()), "accessor", denials, version=0)
    assert ResultFilter(authorizer).queries is not None
    assert not denials.by_token()


def test_access_that_the_token_has_is_allowed_and_not_recorded() -> None:
    denials = Denials(lambda: 1.0)
    authorizer = PermissiveAuthorizer(Authorizer(rules("acl:r key:r:*")), "a", denials, version=0)
    assert authorizer.allows(Resource.ACL, AccessLevel.READ)
    assert authorizer.allows_tree(Resource.KEY, AccessLevel.READ, "")
    assert not authorizer.allows(Resource.ACL, AccessLevel.WRITE)
    assert [rule for rule, _ in missing_rules(denials.by_token()["a"])] == ['acl = "write"']


def test_tokens_share_cached_responses_only_if_enforcement_would_hide_nothing() -> None:
    enforced, denials = Authorizer(rules("node:r:*")), Denials(lambda: 1.0)
    one, other = (PermissiveAuthorizer(enforced, name, denials, version=0) for name in "ab")
    resources = Resource.NODE, Resource.SERVICE
    keys = zip(*(each.readable_together(resources) for each in (one, other, enforced)), strict=True)
    assert [len(set(of_resource)) for of_resource in keys] == [1, 3]
