"""While ACLs are not enforced, access to a whole prefix is allowed and recorded."""

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredPrefixAccess, Resource
from svcmesh.acl.denials import Denials, PermissiveAuthorizer


def test_recursive_write_that_enforcement_would_deny_is_allowed_and_recorded() -> None:
    denials = Denials(lambda: 1.0)
    authorizer = PermissiveAuthorizer(Authorizer(()), "accessor", denials, version=0)
    assert authorizer.missing(RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, "app/")) is None
    assert list(denials.by_token()) == ["accessor"]
