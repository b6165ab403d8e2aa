"""Results from another datacenter are cached under a key that follows the token's permissions."""

from svcmesh.acl.authorizer import Authorizer, Resource
from svcmesh.acl.cache_key import permissions_key
from svcmesh.acl.denials import Denials, PermissiveAuthorizer
from tests.svcmesh.api.acl_fakes import rules


def test_key_changes_with_each_read_permission_with_acl_write_and_with_enforcement() -> None:
    texts = ["", "acl:w", *(f"{resource}:r:*" for resource in Resource)]
    enforced = [Authorizer(rules(text)) for text in texts]
    denials = Denials(lambda: 0.0)
    permissive = [PermissiveAuthorizer(one, "a", denials, version=0) for one in enforced]
    assert len(set(map(permissions_key, enforced + permissive))) == 2 * len(texts)
    assert not denials.by_token()
