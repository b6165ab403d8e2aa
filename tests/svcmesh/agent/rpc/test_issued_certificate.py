"""A client agent loads its `auto_encrypt` certificate even if it cannot write to its disk."""

import ssl
from pathlib import Path

import pytest

from svcmesh.agent.rpc import rpc
from svcmesh.errors import ConfigError
from tests.svcmesh.net.tls.authorities import Issuer


def test_certificate_loads_if_either_memory_or_the_data_dir_is_writable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pem = Issuer(tmp_path, "ca").issue("client").read_bytes()
    writable, unwritable = tmp_path / "writable", tmp_path / "missing"
    writable.mkdir()

    def load(*, memory: Path, data_dir: Path) -> None:
        monkeypatch.setattr(rpc, "MEMORY_DIRECTORY", memory)
        rpc._load_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), pem, data_dir)

    load(memory=writable, data_dir=unwritable)
    load(memory=unwritable, data_dir=writable)
    assert list(writable.iterdir()) == []
    with pytest.raises(ConfigError, match="cannot load the issued certificate"):
        load(memory=unwritable, data_dir=unwritable)
