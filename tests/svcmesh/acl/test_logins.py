"""Auth methods: the types of leeway settings, and where the tokens of a login are valid."""

from math import inf

import pytest

from svcmesh.acl.logins import LoginError, read_config
from tests.svcmesh.api.test_acl import PEM, Caller, run_as_root, signed


@pytest.mark.parametrize("leeway", [[1], {"seconds": 1}, inf, True, "soon"])
def test_leeway_that_is_not_a_number_or_duration_is_rejected(leeway: object) -> None:
    with pytest.raises(LoginError, match="error decoding config"):
        read_config({"JWTValidationPubKeys": PEM, "ClockSkewLeeway": leeway})


@pytest.mark.parametrize(("locality", "is_local"), [("", True), ("local", True), ("global", False)])
def test_login_creates_a_global_token_only_if_the_auth_method_says_so(
    locality: str, is_local: bool
) -> None:
    async def scenario(call: Caller) -> None:
        config = {"JWTValidationPubKeys": PEM, "JWTSupportedAlgs": "ES256"}
        method = {"Name": "people", "Type": "jwt", "Config": config, "TokenLocality": locality}
        await call("PUT", "auth-method", method)
        rule = {"AuthMethod": "people", "BindType": "service", "BindName": "web"}
        await call("PUT", "binding-rule", rule)
        login = {"AuthMethod": "people", "BearerToken": signed()}
        assert (await call("POST", "login", login, token="")).json["Local"] is is_local

    run_as_root(scenario)
