"""While ACLs are not enforced, access to a whole prefix is allowed and recorded."""

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredPrefixAccess, Resource
from svcmesh.acl.denials import Denials, PermissiveAuthorizer
from svcmesh.acl.result_filter import ResultFilter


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
