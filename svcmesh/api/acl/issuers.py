"""JWT issuers' public keys, taken from the auth method or fetched via JWKS or OIDC discovery."""

import json
import ssl
import time
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

from msgspec import Struct

from svcmesh.acl.logins import LoginConfig, LoginError, load_key
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.redaction import redact_url
from svcmesh.net.http.singleflight import SingleFlight

FRESH_S: Final = 300.0
"""How long fetched keys are cached."""
REFETCH_S_MIN: Final = 10.0
"""The minimum age at which keys are fetched again after they fail to verify a JWT."""
TIMEOUT_S: Final = 5.0
ANSWER_BYTES_MAX: Final = 1024 * 1024
CACHED_ISSUERS_MAX: Final = 100
DISCOVERY: Final = "/.well-known/openid-configuration"


class _CachedKeys(Struct, frozen=True):
    keys: list[Any]
    fetched_at: float


_Source = tuple[str, str]
"""An issuer's URL and the CA certificate that verifies its TLS connection."""


class IssuerKeys:
    """Fetches and caches the public keys of JWT issuers."""

    def __init__(self) -> None:
        self._cache: BoundedDict[_Source, _CachedKeys] = BoundedDict(CACHED_ISSUERS_MAX)
        self._fetching = SingleFlight[list[Any]]()
        """Shares one fetch per issuer among concurrent logins."""

    async def of(self, config: LoginConfig, *, refresh: bool = False) -> list[Any]:
        """Return the public keys that verify JWTs for an auth method.

        `refresh` fetches them again unless they were fetched in the last `REFETCH_S_MIN` seconds.

        Raises:
            LoginError: The keys cannot be loaded or fetched.
        """
        if config.jwt_validation_pub_keys:
            return [load_key(text) for text in config.jwt_validation_pub_keys]
        source = (
            config.jwks_url or config.oidc_discovery_url,
            config.jwks_ca_cert or config.oidc_discovery_ca_cert,
        )
        cached = self._cache.get(source)
        if cached is not None and time.monotonic() - cached.fetched_at < (
            REFETCH_S_MIN if refresh else FRESH_S
        ):
            return cached.keys
        return await self._fetching.get(source, None, partial(self._fetch, source, config))

    async def _fetch(self, source: _Source, config: LoginConfig) -> list[Any]:
        keys = await in_thread(lambda: _fetch_keys(config))
        self._cache[source] = _CachedKeys(keys, time.monotonic())
        return keys


def _fetch_keys(config: LoginConfig) -> list[Any]:
    """Fetch the JWKS keys, using OIDC discovery if no JWKS URL is set. This call blocks."""
    import jwt

    url, ca_cert = config.jwks_url, config.jwks_ca_cert
    if not url:
        ca_cert = config.oidc_discovery_ca_cert
        discovery_url = config.oidc_discovery_url
        discovery = _fetch(discovery_url.removesuffix("/") + DISCOVERY, ca_cert)
        if (issuer := discovery.get("issuer")) != discovery_url:
            raise LoginError(
                f'issuer did not match the issuer returned by provider, expected "{discovery_url}" '
                f'got "{issuer}"'
            )
        url = str(discovery.get("jwks_uri", ""))
    try:
        return [jwk.key for jwk in jwt.PyJWKSet.from_dict(_fetch(url, ca_cert)).keys]
    except jwt.PyJWTError as error:
        raise LoginError(f"fetching keys: {redact_url(url)}: {error}") from None


def _fetch(url: str, ca_cert: str) -> dict[str, Any]:
    from urllib.error import URLError
    from urllib.request import urlopen

    if urlsplit(url).scheme not in ("http", "https"):
        raise LoginError(
            f'fetching keys: expected an http:// or https:// address, got "{redact_url(url)}"'
        )
    if "@" in urlsplit(url).netloc:
        # urllib would treat the credentials as part of the host name, and quote them in its error.
        raise LoginError(
            f"fetching keys: {redact_url(url)}: a user name or password in the URL is not supported"
        )
    try:
        context = ssl.create_default_context(cadata=ca_cert or None)
        # As in `net/api_connection.py`, accept the same CA certificates on every Python version.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with urlopen(url, timeout=TIMEOUT_S, context=context) as response:  # noqa: S310 -- as above
            document = json.loads(response.read(ANSWER_BYTES_MAX))
    except (OSError, ValueError) as error:
        reason = error.reason if type(error) is URLError else error
        raise LoginError(f"fetching keys: {redact_url(url)}: {reason}") from None
    if not isinstance(document, dict):
        raise LoginError(f"fetching keys: {redact_url(url)}: expected a JSON object")
    return document
