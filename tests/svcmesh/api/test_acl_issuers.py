"""Fetching a JWT issuer's keys: rotation and outages."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from svcmesh.acl.logins import LoginError
from svcmesh.api.acl import issuers
from tests.svcmesh.api.test_acl import KEY, Caller, run_as_root, signed


def test_login_survives_key_rotations_and_an_unreachable_issuer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    published = [KEY]

    def fetch_keys(_: object) -> list[Any]:
        if not published:
            raise LoginError("fetching keys: connection refused")
        return [key.public_key() for key in published]

    monkeypatch.setattr(issuers, "_fetch_keys", fetch_keys)
    monkeypatch.setattr(issuers, "REFETCH_S_MIN", 0.05)

    async def scenario(call: Caller) -> None:
        async def login(key: ec.EllipticCurvePrivateKey) -> int:
            body = {"AuthMethod": "m", "BearerToken": signed(key)}
            return (await call("POST", "login", body)).status

        config = {"JWKSURL": "https://issuer.invalid/"}
        await call("PUT", "auth-method", {"Name": "m", "Type": "jwt", "Config": config})
        await call("PUT", "binding-rule", {"AuthMethod": "m", "BindType": "node", "BindName": "a"})
        for fresh_s in (300.0, 0.0):
            monkeypatch.setattr(issuers, "FRESH_S", fresh_s)
            published[0] = ec.generate_private_key(ec.SECP256R1())
            assert await login(published[0]) == 200
        assert await login(published.pop()) == 200
        assert await login(KEY) == 403

    run_as_root(scenario)
