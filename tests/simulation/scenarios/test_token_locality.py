"""docs/acl.md: global tokens are deleted everywhere, and local ones stay in their datacenter."""

import pytest

from tests.simulation.scenarios.test_federation import statuses
from tests.svcmesh.api.test_acl import METHOD, signed

pytestmark = pytest.mark.slow


def log_in(node, locality):
    node.put("acl/auth-method", {**METHOD, "TokenLocality": locality})
    rule = {"AuthMethod": "people", "BindType": "policy", "BindName": "global-management"}
    node.put("acl/binding-rule", rule)
    return node.post("acl/login", {"AuthMethod": "people", "BearerToken": signed(exp=4e9)})


def test_logout_in_a_secondary_deletes_the_token_in_the_datacenter_that_owns_it(cluster):
    s1, t1, d1 = cluster.start("s1 t1 d1", secure=True)

    for token in log_in(s1, "global"), log_in(t1, "local"):
        cluster.advance(5)
        assert d1.http("POST", "acl/logout", token=token["SecretID"]).status == 200
        assert statuses(token, s1, t1, d1) == {403}
