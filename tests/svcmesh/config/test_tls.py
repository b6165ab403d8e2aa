"""No spelling, order or empty value silently gives less protection than was configured."""

import pytest

from tests.svcmesh.config.conftest import load

FILES = 'ca_file = "ca" cert_file = "cert" key_file = "key"'


@pytest.mark.parametrize(("block", "suffix"), [("https", "https"), ("internal_rpc", "rpc")])
@pytest.mark.parametrize(
    ("sources", "is_required", "ignored"),
    [
        ("new=false, old=true", True, ["new"]),
        ("new=true, old=false", True, ["old"]),
        ("old=true, new=false", False, ["old"]),
        ("new=false old=true", False, ["old"]),
        ("new=false, old=true, old=false", False, []),
        ("new=true, old=true", True, []),
        ("new=true", True, []),
        ("all=true, old=false", True, []),
        ("all=true, new=false", False, []),
    ],
)
def test_only_a_later_legacy_true_overrides_the_block(block, suffix, sources, is_required, ignored):
    keys = {
        "new": f"tls.{block}.verify_incoming",
        "old": f"verify_incoming_{suffix}",
        "all": "verify_incoming",
    }

    def hcl(assignment):
        key, value = assignment.split("=")
        return f"{keys[key].replace('.', ' { ')} = {value}" + " }" * keys[key].count(".")

    config = load(hcl=[FILES, *(" ".join(map(hcl, one.split())) for one in sources.split(","))])
    assert getattr(config.tls, block).verify_incoming is is_required
    named = [one.split()[0] for one in config.warnings if "is ignored" in one]
    assert named == [keys[key] for key in ignored]


def test_later_legacy_true_without_certificates_still_loads_and_warns():
    config = load(hcl=["tls { https { verify_incoming = false } }", "verify_incoming_https = true"])
    assert not config.tls.https.verify_incoming
    assert any("until ca_file" in one for one in config.warnings)


@pytest.mark.parametrize("block", ["https", "internal_rpc", "grpc"])
@pytest.mark.parametrize(("given", "effective"), [("", "tls13"), ("TLSv1_2", "tls12")])
def test_empty_minimum_version_inherits_the_default(write, block, given, effective):
    tls = {"defaults": {"tls_min_version": "TLSv1_3"}, block: {"tls_min_version": given}}
    config = load(write("tls.json", {"tls": tls}))
    assert getattr(config.tls, block).tls_min_version == effective
