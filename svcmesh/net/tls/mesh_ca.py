"""Recognizes certificates of the service mesh's CA, which must never certify a server.

Snapshots contain the mesh CA's key, and `operator:write` can obtain an intermediate CA from it. The
mesh puts its SPIFFE trust domain into every certificate, and their holders cannot remove it.

An ordinary CA can have such a URI too, for example from `consul tls ca create -cluster-id`. Only
the operator knows that the mesh never had its key, and says so with `tls_non_mesh_cas`. That
setting lists fingerprints, so it covers no other certificate that is later added to `ca_file`.
"""

import base64
import hashlib
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Final

NAME_PREFIX: Final = "svcmesh mesh"
"""The start of the common name of every CA certificate that the mesh generates."""
_MESH_URI: Final = re.compile(rb"spiffe://[0-9a-fA-F-]{36}\.consul")
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END")


def is_from_mesh_ca(chain: Iterable[bytes], exempt: Collection[str]) -> bool:
    """Return whether a chain of DER certificates includes one that may belong to the mesh CA.

    `exempt` has the fingerprints from `tls_non_mesh_cas`.
    """
    return any(
        _MESH_URI.search(der) and (_is_generated(der) or _fingerprint(der) not in exempt)
        for der in chain
    )


def explain_rejected(pem: bytes, exempt: Collection[str]) -> Iterator[str]:
    """Yield the reason and the repair for each certificate in `pem` that rules out a server."""
    for der in _certificates(pem):
        if not is_from_mesh_ca([der], exempt):
            continue
        repair = "Sign the servers' certificates with a different CA"
        if not _is_generated(der):
            repair += (
                ", or, if the mesh has never had this certificate's key, set "
                f'tls_non_mesh_cas = ["{_fingerprint(der)}"] on every agent'
            )
        yield (
            f"a certificate has the URI {_MESH_URI.findall(der)[0].decode()}, which marks the "
            f"service mesh's CA, so agents reject every server that it certifies. {repair}"
        )


def _is_generated(der: bytes) -> bool:
    return NAME_PREFIX.encode() in der


def _fingerprint(der: bytes) -> str:
    return hashlib.sha256(der).hexdigest()


def _certificates(pem: bytes) -> Iterator[bytes]:
    for encoded in _PEM.findall(pem):
        # OpenSSL decides whether the file is valid.
        with suppress(ValueError):
            yield base64.b64decode(encoded)
