"""A sidecar's secrets (SDS), and the TLS contexts that refer to them. No I/O.

Envoy applies an updated secret to new handshakes and leaves open connections alone.
"""

from base64 import b64encode
from collections.abc import Iterable, Mapping
from typing import Final

from svcmesh.integrations.xds.encoding import FROM_ADS, TYPE, Json, encode

_TLS: Final = f"{TYPE}envoy.extensions.transport_sockets.tls.v3."
SECRET: Final = f"{_TLS}Secret"

LEAF: Final = "leaf"
ROOTS: Final = "roots"
"""Accepts every certificate of the mesh."""
CALLERS: Final = "callers"
"""Accepts only the certificates of allowed callers."""


def secrets(chain: str, key: str, roots: Iterable[str], callers: list[Json]) -> Mapping[str, bytes]:
    """Encode the secrets by name. `callers` are URI matchers for the allowed callers."""
    leaf = {"certificate_chain": _inline(chain), "private_key": _inline(key)}
    trusted = {"trusted_ca": _inline("".join(roots))}
    contents = {
        LEAF: {"tls_certificate": leaf},
        ROOTS: {"validation_context": trusted},
        CALLERS: {"validation_context": trusted | _matching(callers)},
    }
    message = SECRET.removeprefix(TYPE)
    return {name: encode(message, {"name": name, **one}) for name, one in contents.items()}


def inbound_tls(validation_secret: str, *, is_http2: bool) -> Json:
    """Build a transport socket that requires a client certificate."""
    # A gRPC client that connects without a sidecar requires ALPN to select HTTP/2.
    alpn = ["h2", "http/1.1"] if is_http2 else []
    return _socket("Downstream", validation_secret, {}, alpn, require_client_certificate=True)


def outbound_tls(destination: Json, server_name: str) -> Json:
    """Build a transport socket that accepts only servers whose URI matches `destination`."""
    return _socket("Upstream", ROOTS, _matching([destination]), [], sni=server_name)


def _socket(
    side: str, validation_secret: str, validation: Json, alpn: list[str], **more: object
) -> Json:
    common = {
        "alpn_protocols": alpn,
        "tls_certificate_sds_secret_configs": [_reference(LEAF)],
        "combined_validation_context": {
            "default_validation_context": validation,
            "validation_context_sds_secret_config": _reference(validation_secret),
        },
    }
    config = {"@type": f"{_TLS}{side}TlsContext", "common_tls_context": common} | more
    return {"name": "tls", "typed_config": config}


def _reference(secret: str) -> Json:
    return {"name": secret, "sds_config": FROM_ADS}


def _matching(matchers: list[Json]) -> Json:
    uris = [{"san_type": "URI", "matcher": one} for one in matchers]
    return {"match_typed_subject_alt_names": uris}


def _inline(content: str) -> Json:
    return {"inline_bytes": b64encode(content.encode()).decode()}
