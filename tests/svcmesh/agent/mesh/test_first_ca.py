"""`connect.ca_config` is applied or rejected on servers, and never ignored silently."""

import json
import time

import pytest

from svcmesh.agent.mesh.first_ca import first_ca_config
from svcmesh.config import load_config
from svcmesh.errors import ConfigError
from svcmesh.mesh.certificates import AuthorityError, configured_authority, make_authority, make_key

YEAR_S = 365 * 86400


def load(tmp_path, ca_config, **settings):
    file = tmp_path / "agent.json"
    file.write_text(json.dumps({"connect": {"ca_config": ca_config}} | settings))
    return load_config({"dev": True}, [str(file)])


def test_hcl_block_takes_numbers_and_the_names_of_the_api():
    text = 'connect { ca_config { LeafCertTTL = "2h" private_key_bits = 384 rotation_period = 1 }}'
    config = load_config({"dev": True, "hcl": [text]}, [])
    first = first_ca_config(config)
    assert (first.leaf_life_s, first.root.key) == (7200, ("ec", 384))
    assert [one for one in config.warnings if "ca_config" in one] == [
        "flags-0.hcl: connect.ca_config.rotation_period is ignored: the CA does not support it"
    ]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"private_key": "/etc/ca.key"}, "PrivateKey: invalid PEM key"),
        ({"root_cert": "PEM"}, "RootCert: its PrivateKey is missing"),
        ({"leaf_cert_ttl": "1m"}, "leaf cert TTL must be greater or equal than 1h"),
        ({"leaf_cert_ttl": "soon"}, "LeafCertTTL: expected a duration"),
        ({"root_cert_ttl": "100h"}, "RootCertTTL: must be at least 3 times LeafCertTTL"),
        ({"private_key_type": "dsa"}, "PrivateKeyType: expected ec or rsa"),
    ],
)
def test_value_that_cannot_be_applied_is_an_error_only_on_a_server(tmp_path, fields, error):
    with pytest.raises(ConfigError, match=f"^connect.ca_config: {error}"):
        first_ca_config(load(tmp_path, fields))
    assert first_ca_config(load(tmp_path, fields, server=False)) is None


def test_key_must_match_its_root_and_belong_to_the_primary_datacenter(tmp_path):
    root = make_authority({}, now_utc=time.time()).roots[0].certificate
    with pytest.raises(ConfigError, match="RootCert: certificate does not match PrivateKey"):
        first_ca_config(load(tmp_path, {"private_key": make_key(), "root_cert": root}))
    with pytest.raises(ConfigError, match="PrivateKey: set it only in dc0"):
        first_ca_config(load(tmp_path, {"private_key": make_key()}, primary_datacenter="dc0"))


def test_expired_root_lets_a_server_start_but_creates_no_ca(tmp_path):
    old = make_authority({}, now_utc=time.time() - 11 * YEAR_S)
    config = load(tmp_path, {"private_key": old.key, "root_cert": old.roots[0].certificate})
    with pytest.raises(AuthorityError, match="certificate expired"):
        configured_authority(first_ca_config(config), now_utc=time.time())
    assert "PRIVATE KEY" not in repr(config.connect)
