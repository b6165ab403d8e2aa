"""JWT auth methods: parses their configuration and validates login tokens.

PyJWT verifies the signature. This module checks the times, issuer and audience by Consul's rules.
It fetches nothing: the caller supplies the issuer's keys.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from math import isfinite
from typing import Any, Final

import msgspec
from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import parse_duration

ALGORITHMS: Final = (
    *("RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512"),
    "EdDSA",
)
"""Only asymmetric algorithms, so that a party that can verify a JWT cannot forge one."""
LEEWAY_S: Final = 150.0
"""Default lifetime of a JWT that has no `exp` claim."""
SKEW_S: Final = 60.0
"""Default tolerance for clock skew."""
SECONDS_END: Final = 2**53
SOURCES: Final = ("JWTValidationPubKeys", "JWKSURL", "OIDCDiscoveryURL")
LISTS: Final = (SOURCES[0], "JWTSupportedAlgs", "BoundAudiences")
LEEWAYS: Final = ("ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway")
MAPPINGS: Final = ("ClaimMappings", "ListClaimMappings")


class LoginError(SvcmeshError):
    """An auth method's configuration is invalid, or a JWT failed validation."""


class UnknownKeyError(LoginError):
    """None of the issuer's known keys signed the JWT. The issuer may have rotated them."""


class LoginConfig(Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """The configuration of an auth method of type `jwt`, with Consul's field names."""

    jwt_validation_pub_keys: tuple[str, ...] = msgspec.field(
        default=(), name="JWTValidationPubKeys"
    )
    """The issuer's public keys, in PEM format."""
    jwks_url: str = msgspec.field(default="", name="JWKSURL")
    jwks_ca_cert: str = msgspec.field(default="", name="JWKSCACert")
    oidc_discovery_url: str = msgspec.field(default="", name="OIDCDiscoveryURL")
    oidc_discovery_ca_cert: str = msgspec.field(default="", name="OIDCDiscoveryCACert")
    jwt_supported_algs: tuple[str, ...] = msgspec.field(default=(), name="JWTSupportedAlgs")
    bound_audiences: tuple[str, ...] = ()
    bound_issuer: str = ""
    claim_mappings: dict[str, str] = {}
    """Maps a claim to the NAME that binding rules use in `value.NAME`."""
    list_claim_mappings: dict[str, str] = {}
    """Maps a list claim to the NAME that binding rules use in `list.NAME`."""
    expiration_leeway: int = 0
    not_before_leeway: int = 0
    clock_skew_leeway: int = 0
    """Leeways are in nanoseconds. 0 selects the default, and a negative value means no leeway."""


_NAMES: Final = {name.lower(): name for name in LoginConfig.__struct_encode_fields__}


class LoginIdentity(Struct, frozen=True):
    """The claims of a validated JWT, under the names that the auth method maps them to."""

    values: Mapping[str, str]
    lists: Mapping[str, Sequence[str]]


def load_libraries() -> None:
    """Import the JWT and cryptography libraries. Call in a worker thread: it takes 0.3 s."""
    import_module("cryptography.x509")
    import_module("jwt")


def read_config(given: Mapping[str, Any]) -> LoginConfig:
    """Parse and validate the configuration of a JWT auth method.

    Raises:
        LoginError: The configuration is invalid. The message names the field.
    """
    fields = {name: value for name, value in given.items() if value is not None}
    # As in Consul, field names are case-insensitive, and a single string is accepted as a list.
    fields = {_NAMES.get(name.lower(), name): value for name, value in fields.items()}
    fields |= {
        name: [fields[name]] if fields[name] else []
        for name in LISTS
        if isinstance(fields.get(name), str)
    }
    fields |= {name: _nanoseconds(fields[name]) for name in LEEWAYS if name in fields}
    fields |= {name: _mapping(fields[name]) for name in MAPPINGS if name in fields}
    try:
        config = msgspec.convert(fields, LoginConfig)
    except msgspec.ValidationError as error:
        raise LoginError(f"error decoding config: {error}") from None
    given_sources = [config.jwt_validation_pub_keys, config.jwks_url, config.oidc_discovery_url]
    if sum(map(bool, given_sources)) != 1:
        names = f"'{SOURCES[0]}', '{SOURCES[1]}', or '{SOURCES[2]}'"
        raise LoginError(f'exactly one of {names} must be set for type "jwt"')
    for authority, source in (("JWKSCACert", "JWKSURL"), ("OIDCDiscoveryCACert", SOURCES[2])):
        if fields.get(authority) and not fields.get(source):
            raise LoginError(f"'{authority}' should not be set unless '{source}' is set")
    for algorithm in config.jwt_supported_algs:
        if algorithm not in ALGORITHMS:
            raise LoginError(f"Invalid supported algorithm: {algorithm}")
    for name, mappings in (
        ("ClaimMappings", config.claim_mappings),
        ("ListClaimMappings", config.list_claim_mappings),
    ):
        counts = Counter(mappings.values())
        duplicate = next((mapped for mapped in counts if counts[mapped] > 1), None)
        if duplicate is not None:
            raise LoginError(f'{name} contains multiple mappings for key "{duplicate}"')
    for number, text in enumerate(config.jwt_validation_pub_keys):
        if load_key(text) is None:
            problem = "data does not contain any valid RSA, ECDSA, or ED25519 public keys"
            raise LoginError(f"error parsing public key {SOURCES[0]}[{number}]: {problem}")
    return config


def _nanoseconds(value: object) -> object:
    """Convert a float, numeric string or duration to an integer. Return other values unchanged.

    Consul's snapshots hold floats, and Terraform's `config` attribute sends strings.
    """
    if isinstance(value, float) and isfinite(value):
        return int(value)
    if not isinstance(value, str):
        return value
    with suppress(ValueError):
        return int(value or "0")
    with suppress(ValueError, OverflowError):
        return round(parse_duration(value) * 1e9)
    return value


def _mapping(value: object) -> object:
    """Merge a list of objects, which is how HCL encodes a block. Return other values unchanged."""
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        return {claim: name for item in value for claim, name in item.items()}
    return value


def load_key(text: str) -> Any:  # noqa: ANN401 -- a public key of one of several kinds
    """Return the public key from a PEM public key or certificate, or None if `text` is neither."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_public_key
    from cryptography.x509 import load_pem_x509_certificate

    data = text.encode("utf-8", "replace")
    for load in (load_pem_public_key, lambda pem: load_pem_x509_certificate(pem).public_key()):
        try:
            return load(data)
        except ValueError, UnsupportedAlgorithm:
            continue
    return None


def identify(
    token: str, config: LoginConfig, keys: Sequence[Any], *, now_utc: float
) -> LoginIdentity:
    """Validate a JWT against the issuer's `keys` and return its mapped claims. CPU-intensive.

    Raises:
        LoginError: The JWT is invalid.
    """
    claims = _verified(token.strip(), config.jwt_supported_algs or ALGORITHMS, keys)
    _check_times(claims, config, now_utc)
    # Keys from OIDC discovery may be shared with other issuers, so check the issuer as well.
    for issuer in (config.bound_issuer, config.oidc_discovery_url):
        if issuer and claims.get("iss") != issuer:
            raise LoginError("error validating claims: invalid issuer (iss) claim")
    audience = claims.get("aud") or []
    audiences = audience if isinstance(audience, list) else [audience]
    if audiences and not config.bound_audiences:
        raise LoginError("audience claim found in JWT but no audiences are bound")
    if config.bound_audiences and not set(config.bound_audiences) & set(map(str, audiences)):
        raise LoginError("error validating claims: aud claim does not match any bound audience")
    # Differs from Consul, where a selector such as `value.team matches "^ops"` also matches a JWT
    # without that claim. Here a missing claim is treated as an empty string.
    values = {
        name: "" if (found := _find(claims, claim)) is None else _text(claim, found)
        for claim, name in config.claim_mappings.items()
    }
    lists = {
        name: [_text(claim, item) for item in _as_list(_find(claims, claim))]
        for claim, name in config.list_claim_mappings.items()
    }
    return LoginIdentity(values, lists)


def _verified(token: str, algorithms: Sequence[str], keys: Sequence[Any]) -> dict[str, Any]:
    """Return the claims of a JWT after verifying that one of `keys` signed it."""
    import jwt

    if not token:
        raise LoginError("missing jwt")
    unchecked: Any = dict.fromkeys(
        (f"verify_{name}" for name in ("exp", "nbf", "iat", "aud", "iss", "sub", "jti")), False
    )
    for key in keys:
        try:
            found: dict[str, Any] = jwt.decode(
                token, key, algorithms=[*algorithms], options=unchecked
            )
        except jwt.InvalidSignatureError, jwt.InvalidKeyError, TypeError:
            # The JWT was signed with a different key or key type.
            continue
        except (jwt.InvalidTokenError, ValueError, RecursionError) as error:
            raise LoginError(f"error parsing token: {error}") from None
        return found
    raise UnknownKeyError(
        "error verifying token: no known key successfully validated the token signature"
    )


def _check_times(claims: Mapping[str, Any], config: LoginConfig, now_utc: float) -> None:
    """Validate a JWT's time claims, deriving missing ones from the others as Consul does.

    A JWT with only `exp` is valid immediately by default. Consul accepts it only during its last
    150 seconds.
    """
    issued, starts, ends = (_seconds(claims, name) for name in ("iat", "nbf", "exp"))
    if not (issued or starts or ends):
        text = "no issue time, notBefore, or expiration time encoded in token"
        raise LoginError(text)
    ends = ends or max(issued, starts) + _leeway_s(config.expiration_leeway, LEEWAY_S)
    if config.not_before_leeway > 0:
        starts = starts or issued or ends - config.not_before_leeway / 1e9
    skew_s = _leeway_s(config.clock_skew_leeway, SKEW_S)
    if now_utc > ends + skew_s:
        raise LoginError("error validating claims: token is expired (exp)")
    if now_utc < max(starts, issued) - skew_s:
        raise LoginError("error validating claims: token not valid yet (nbf)")


def _seconds(claims: Mapping[str, Any], name: str) -> float:
    value = claims.get(name, 0)
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    # Python's JSON parser accepts `NaN`, which fails every comparison and so would never expire.
    if not (is_number and abs(value) < SECONDS_END):
        raise LoginError(f"error parsing token: {name} is not a valid timestamp")
    return float(value)


def _leeway_s(given_ns: int, default_s: float) -> float:
    return default_s if given_ns == 0 else max(0.0, given_ns / 1e9)


def _find(claims: Mapping[str, Any], claim: str) -> object:
    """Look up a claim by name or by a JSON pointer such as `/realm/roles`. None if absent."""
    if not claim.startswith("/"):
        return claims.get(claim)
    found: object = claims
    for part in claim[1:].split("/"):
        name = part.replace("~1", "/").replace("~0", "~")
        if isinstance(found, list):
            found = {str(number): item for number, item in enumerate(found)}
        found = found.get(name) if isinstance(found, dict) else None
    return found


def _as_list(found: object) -> list[object]:
    if found is None or found == "":
        return []
    return found if isinstance(found, list) else [found]


def _text(claim: str, value: object) -> str:
    match value:
        case bool():
            return str(value).lower()
        case str() | int():
            return str(value)
        case float() if isfinite(value):
            return str(int(value))  # as in Consul
        case _:
            raise LoginError(f"error converting claim '{claim}' to string")
