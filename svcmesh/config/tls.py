"""Resolves the certificates, TLS versions and cipher suites for RPC, HTTPS and xDS."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from svcmesh.config.setting import settings_of
from svcmesh.config.settings.agent import AgentConfig
from svcmesh.config.settings.tls import TlsFiles
from svcmesh.config.values import TypedValues, Value
from svcmesh.errors import ConfigError

OWN_CERTIFICATE: Final = "server.pem"
"""The file in `data_dir` with the certificate and key of a server that signs its own."""

OPENSSL_NAMES: Final = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
}
"""Maps RFC cipher suite names, as used in configuration files, to OpenSSL names.

Covers every suite that Consul accepts and OpenSSL still supports. RC4 and 3DES suites are rejected.
"""

_LEGACY_VERIFY_KEYS: Final = {
    "tls.internal_rpc": "verify_incoming_rpc",
    "tls.https": "verify_incoming_https",
}
"""The older key for each block's `verify_incoming`."""


def apply_legacy_verify_keys(
    values: dict[str, Value], layers: Sequence[Mapping[str, Value]]
) -> list[str]:
    """Let `verify_incoming_https = true` override an earlier `tls.https.verify_incoming = false`.

    The same applies to RPC. `values` was merged from `layers`, and is updated. Return a warning for
    each pair of keys that disagree. Unlike in Consul, a legacy `false` overrides nothing, because
    existing configurations would stop requiring client certificates.
    """
    position = {path: number for number, layer in enumerate(layers) for path in layer}
    warnings = []
    for place, legacy in _LEGACY_VERIFY_KEYS.items():
        modern = f"{place}.verify_incoming"
        if legacy not in position or modern not in position or values[legacy] == values[modern]:
            continue
        if values[modern] or position[legacy] <= position[modern]:
            warnings.append(f"{legacy} is ignored: {modern} takes precedence")
            continue
        try:
            _tls_files(TypedValues(values | {modern: True}), place)
        except ConfigError:
            warnings.append(
                f"{legacy} is ignored: {modern} = false applies until ca_file, cert_file and "
                "key_file are set"
            )
        else:
            values[modern] = True
            warnings.append(f"{modern} is ignored: the later {legacy} = true takes precedence")
    return warnings


def resolve_tls(values: TypedValues) -> dict[str, object]:
    """Return the TLS settings for RPC, HTTPS and xDS by path, with the general ones as fallback.

    Raises:
        ConfigError: A required CA, certificate or key is not set, a cipher or fingerprint is
            invalid, or `auto_encrypt.tls` or `ca_key_file` is set on the wrong type of agent.
    """
    if values.boolean("auto_encrypt.tls") and values.boolean("server"):
        raise ConfigError("auto_encrypt.tls can only be used on a client")
    if values.text("ca_key_file") and (not values.boolean("server") or not values.text("data_dir")):
        raise ConfigError("ca_key_file can only be used on a server that has a data_dir")
    known = _tls_files(values, "tls.internal_rpc")
    known |= _tls_files(values, "tls.https")
    known |= _tls_files(values, "tls.grpc")
    known["tls_non_mesh_cas"] = tuple(map(_fingerprint, values.texts("tls_non_mesh_cas")))
    return known | _tls_formats(values, "")


def _fingerprint(text: str) -> str:
    """Normalize a fingerprint, which OpenSSL prints in uppercase and with colons."""
    digits = text.replace(":", "").lower()
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise ConfigError(
            f"tls_non_mesh_cas: expected a SHA-256 fingerprint in hexadecimal, got {text!r}"
        )
    return digits


def own_certificate_file(config: AgentConfig) -> Path | None:
    """Return the file in which this server keeps the certificate that it signs, or None."""
    name = _own_certificate(TypedValues(config.values))
    return Path(name) if name else None


def _own_certificate(values: TypedValues) -> str:
    configured = values.all.get("tls.internal_rpc.cert_file", values.all.get("cert_file"))
    if configured or not values.text("ca_key_file"):
        return ""
    return str(Path(values.text("data_dir"), OWN_CERTIFICATE))


def _tls_files(values: TypedValues, place: str) -> dict[str, object]:
    """Resolve the TLS settings under `place`, and check that the required files are configured."""
    incoming, verifies_servers = _LEGACY_VERIFY_KEYS.get(place), place == "tls.internal_rpc"
    paths = [setting.path for setting in settings_of(TlsFiles)]
    found: dict[str, object] = {
        path: values.all.get(f"{place}.{path}", values.all[path]) for path in paths
    }
    if not (found["cert_file"] or found["key_file"]):
        found["cert_file"] = found["key_file"] = _own_certificate(values)
    verify_paths = [path for path in ("verify_incoming", incoming) if path and values.boolean(path)]
    if (override := values.all.get(f"{place}.verify_incoming")) is not None:
        verify_paths = [f"{place}.verify_incoming"] if override else []
    found["verify_incoming"] = bool(verify_paths)
    outgoing = {
        "verify_outgoing": found["verify_outgoing"],
        "verify_server_hostname": values.boolean("verify_server_hostname"),
        "auto_encrypt.tls": values.boolean("auto_encrypt.tls"),
        "ca_key_file": values.text("ca_key_file"),
    }
    verified = verify_paths + [
        path for path, is_on in outgoing.items() if is_on and verifies_servers
    ]
    if verified and not (found["ca_file"] or found["ca_path"]):
        raise ConfigError(f"{verified[0]} set, and no CA certificate provided (ca_file, ca_path)")
    # Without cert_file, a client agent with `auto_encrypt` has no TLS listener to verify peers on.
    needs_certificate = verify_paths and not values.boolean("auto_encrypt.tls")
    if needs_certificate and not (found["cert_file"] and found["key_file"]):
        raise ConfigError(
            f"{verify_paths[0]} set, and no Cert/Key pair provided (cert_file, key_file)"
        )
    if bool(found["cert_file"]) != bool(found["key_file"]):
        raise ConfigError("cert_file and key_file must be set together")
    known = {f"{place}.{path}": value for path, value in found.items()}
    return known | _tls_formats(values, f"{place}.")


def _tls_formats(values: TypedValues, place: str) -> dict[str, object]:
    """Normalize the minimum TLS version, in either spelling, and the cipher suites."""
    version = values.text(f"{place}tls_min_version") or values.text("tls_min_version")
    ciphers = values.text(f"{place}tls_cipher_suites") or values.text("tls_cipher_suites")
    return {
        f"{place}tls_min_version": version.lower().replace("v1_", "1"),
        f"{place}tls_cipher_suites": openssl_names(ciphers),
    }


def openssl_names(text: str) -> tuple[str, ...]:
    """Convert the comma-separated RFC names in `tls_cipher_suites` to OpenSSL names.

    Raises:
        ConfigError: A cipher suite is unknown.
    """
    names = [name.strip() for name in text.split(",") if name.strip()]
    for name in names:
        if name not in OPENSSL_NAMES:
            raise ConfigError(f'tls_cipher_suites: unsupported cipher "{name}"')
    return tuple(dict.fromkeys(OPENSSL_NAMES[name] for name in names))
