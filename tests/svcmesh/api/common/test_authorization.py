from unittest.mock import MagicMock

import pytest

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
    Rule,
)
from svcmesh.api.common.authorization import require_all
from svcmesh.net.http.messages import ApiError


def test_require_all_checks_every_name_under_a_prefix() -> None:
    call = MagicMock()
    call.request.method, call.request.target, call.origin = "PUT", "/v1/kv/app/", None
    call.identity.token.authorizer = Authorizer(
        [
            Rule(Resource.KEY, "app/", True, AccessLevel.WRITE),
            Rule(Resource.KEY, "app/secret", False, AccessLevel.DENY),
        ]
    )
    require_all(call, [RequiredAccess(Resource.KEY, AccessLevel.WRITE, "app/")])
    with pytest.raises(ApiError) as caught:
        require_all(call, [RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, "app/")])
    assert caught.value.http_status == 403
