"""When the keys of a JWT issuer are fetched, and which CAs verify the issuer."""

import asyncio
import io
import json
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from jwt.algorithms import ECAlgorithm

from svcmesh.acl.logins import LoginConfig, LoginError
from svcmesh.api.acl import issuers
from svcmesh.api.acl.issuers import FRESH_S, REFETCH_S_MIN, RETRY_S, IssuerKeys
from tests.support.virtual import in_virtual_time
from tests.svcmesh.api.direct import now
from tests.svcmesh.api.secured import KEY

URL = "https://issuer.invalid"
JWKS, DISCOVERY = LoginConfig(jwks_url=URL), LoginConfig(oidc_discovery_url=URL)
KEYS = [KEY.public_key()]


def document(**changes):
    """Return a discovery document that is also a key set."""
    keys = [ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)]
    return json.dumps({"issuer": URL, "jwks_uri": URL, "keys": keys} | changes)


@pytest.fixture(autouse=True)
def issuer(monkeypatch):
    """A fake issuer that responds with `body`, and records each request's TLS context."""
    fake = SimpleNamespace(body=document(), requests=[])

    def urlopen(_request, *, timeout, context):
        fake.requests.append(context)
        return io.BytesIO(fake.body.encode())

    monkeypatch.setattr("urllib.request.urlopen", urlopen)
    monkeypatch.setattr(issuers, "ClientContext", Mock)
    monkeypatch.setattr(issuers, "time", SimpleNamespace(monotonic=now))
    return fake


@pytest.mark.parametrize(("is_down", "next_s"), [(False, FRESH_S), (True, RETRY_S)])
@in_virtual_time
async def test_keys_are_fetched_again_only_when_they_are_due(issuer, is_down, next_s):
    cache = IssuerKeys()
    await cache.of(JWKS)
    if is_down:
        issuer.body = "down"
    for pause_s, requests in (FRESH_S - 1, 1), (1, 2), (next_s - 1, 2), (1, 3):
        await asyncio.sleep(pause_s)
        assert (await cache.of(JWKS), len(issuer.requests)) == (KEYS, requests)


@in_virtual_time
async def test_forced_fetches_are_shared_and_rate_limited(issuer):
    cache = IssuerKeys()
    for _ in range(3):
        await asyncio.gather(*(cache.of(JWKS, refresh=True) for _ in range(5)))
    assert (len(issuer.requests), now()) == (3, 2 * REFETCH_S_MIN)


@pytest.mark.parametrize("kind", ["jwks", "oidc_discovery"])
@in_virtual_time
async def test_each_url_and_ca_has_its_own_keys_and_a_given_ca_replaces_the_systems(issuer, kind):
    cache = IssuerKeys()
    for url, ca in (URL, ""), (URL, "a"), (URL, "b"), (f"{URL}/other", "b"):
        issuer.body, issuer.requests = document(issuer=url), []
        await cache.of(LoginConfig(**{f"{kind}_url": url, f"{kind}_ca_cert": ca}))
        trust = call.load_verify_locations(cadata=ca) if ca else call.trust_system()
        assert issuer.requests
        assert all(context.mock_calls == [trust] for context in issuer.requests)


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(document(keys=None), id="no keys"),
        pytest.param(document(padding=issuers.ANSWER_BYTES_MAX * "x"), id="too large"),
        pytest.param(document(jwks_uri="https://[issuer"), id="malformed URL"),
        pytest.param(500_000 * "[", id="nested too deeply"),
    ],
)
@in_virtual_time
async def test_unusable_response_is_an_error_unless_keys_are_cached(issuer, body):
    cache = IssuerKeys()
    await cache.of(DISCOVERY)
    issuer.body = body
    await asyncio.sleep(FRESH_S)
    assert await cache.of(DISCOVERY) == KEYS
    with pytest.raises(LoginError, match="fetching keys"):
        await IssuerKeys().of(DISCOVERY)
