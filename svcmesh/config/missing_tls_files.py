"""Lets a configuration be validated before its TLS files are installed."""

import os
from dataclasses import replace

from svcmesh.config import AgentConfig
from svcmesh.config.settings.tls import TlsFiles
from svcmesh.config.tls import own_certificate_file


def without_missing_tls_files(config: AgentConfig) -> tuple[AgentConfig, list[str]]:
    """Return `config` without the TLS files that do not exist, and "SETTING: PATH" for each."""
    missing: dict[str, None] = {}
    generated = str(own_certificate_file(config) or "")

    def existing(setting: str, path: str) -> str:
        if path in ("", generated) or not _is_missing(path):
            return path
        missing[f"{setting}: {path}"] = None
        return ""

    def existing_files(files: TlsFiles) -> TlsFiles:
        return replace(
            files,
            cert_file=existing("cert_file", files.cert_file),
            key_file=existing("key_file", files.key_file),
            ca_file=existing("ca_file", files.ca_file),
            ca_path="" if files.ca_file else existing("ca_path", files.ca_path),
        )

    tls = config.tls
    rpc, https, grpc = map(existing_files, (tls.internal_rpc, tls.https, tls.grpc))
    ca_key_file = existing("ca_key_file", tls.ca_key_file)
    if not (rpc.ca_file or rpc.ca_path):
        ca_key_file = ""  # There is no certificate to compare the key with.
    tls = replace(tls, internal_rpc=rpc, https=https, grpc=grpc, ca_key_file=ca_key_file)
    return replace(config, tls=tls), [*missing]


def _is_missing(path: str) -> bool:
    """Return whether `path` does not exist, or is an empty directory."""
    try:
        return not os.listdir(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
