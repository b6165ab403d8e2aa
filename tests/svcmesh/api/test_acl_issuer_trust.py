"""The CA certificates with which an auth method verifies its JWT issuer."""

import socket

import pytest

from svcmesh.acl.logins import LoginConfig, LoginError
from svcmesh.api.acl.issuers import IssuerKeys
from svcmesh.mesh.certificates import make_authority


async def test_ca_bundle_may_have_comments_that_are_not_ascii() -> None:
    bundle = "# Autorité\n" + make_authority({}, now_utc=1.8e9).roots[0].certificate
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{closed.getsockname()[1]}/keys"
        with pytest.raises(LoginError, match="refused"):
            await IssuerKeys().of(LoginConfig(jwks_url=url, jwks_ca_cert=bundle))
