"""Tests for `svcmesh tls`. Messages, file names and exit codes match Consul 1.8.7."""

import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding

from svcmesh.net.tls.signing import CA_KEY_USAGES, common_name, key_pem, sign
from tests.cli.conftest import Result, Run

WARNING = """\
==> WARNING: Server Certificates grants authority to become a
    server and access all state in the cluster including root keys
    and all ACL tokens. Do not distribute them to production hosts
    that are not server nodes. Store them as securely as CA keys.
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def load(name: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(Path(name).read_bytes())


def names(certificate: x509.Certificate) -> list[str]:
    found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(one.value) for one in found]


def saved(name: str) -> str:
    return f"==> Saved {name}.pem\n==> Saved {name}-key.pem\n"


def test_ca_is_saved_and_never_overwritten(run: Run) -> None:
    assert run("tls", "ca", "create") == Result(0, saved("consul-agent-ca"), "")
    assert load("consul-agent-ca.pem").not_valid_after_utc > datetime.now(UTC) + timedelta(1824)
    again = run("tls", "ca", "create")
    assert again == Result(1, "", "consul-agent-ca.pem already exists.\n")
    Path("consul-agent-ca.pem").unlink()
    again = run("tls", "ca", "create")
    assert again == Result(1, "", "consul-agent-ca-key.pem already exists.\n")


def test_private_keys_are_readable_only_by_their_owner(run: Run) -> None:
    run("tls", "ca", "create")
    run("tls", "cert", "create", "-client")
    for name in ("consul-agent-ca-key.pem", "dc1-client-consul-0-key.pem"):
        assert stat.S_IMODE(Path(name).stat().st_mode) == 0o600
        assert Path(name).read_text().startswith("-----BEGIN EC PRIVATE KEY-----\n")


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("server", ["server.dc1.consul", "localhost", "127.0.0.1"]),
        ("client", ["client.dc1.consul", "localhost", "127.0.0.1"]),
        ("cli", ["cli.dc1.consul", "localhost"]),
    ],
)
def test_certificates_are_numbered_and_have_the_names_of_their_kind(
    run: Run, kind: str, expected: list[str]
) -> None:
    run("tls", "ca", "create")
    for number in range(2):
        assert run("tls", "cert", "create", f"-{kind}") == Result(
            0,
            (WARNING if kind == "server" else "")
            + "==> Using consul-agent-ca.pem and consul-agent-ca-key.pem\n"
            + saved(f"dc1-{kind}-consul-{number}"),
            "",
        )
    certificate = load(f"dc1-{kind}-consul-0.pem")
    assert names(certificate) == expected
    certificate.verify_directly_issued_by(load("consul-agent-ca.pem"))


def test_all_flags_of_a_certificate(run: Run) -> None:
    run("tls", "ca", "create", "-domain", "foo")
    result = run(
        *("tls", "cert", "create", "-server", "-domain=foo", "-dc", "DC2", "-node", "n1"),
        *("-additional-dnsname", "a.b", "-additional-ipaddress", "10.0.0.1"),
        *("-additional-ipaddress", "::1", "--days", "3"),
    )
    assert result.status == 0
    certificate = load("DC2-server-foo-0.pem")
    assert names(certificate) == [
        *("a.b", "n1.server.DC2.foo", "server.DC2.foo", "localhost"),
        *("10.0.0.1", "::1", "127.0.0.1"),
    ]
    validity = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert validity == timedelta(days=3)


def test_ca_and_key_flags_select_the_signing_ca(run: Run) -> None:
    Path("safe").mkdir()
    run("tls", "ca", "create", "-domain", "foo")
    for name in ("foo-agent-ca.pem", "foo-agent-ca-key.pem"):
        Path(name).rename(Path("safe") / name)
    paths = ("-ca", "safe/foo-agent-ca.pem", "-key", "safe/foo-agent-ca-key.pem")
    assert run("tls", "cert", "create", "-client", *paths).status == 0
    load("dc1-client-consul-0.pem").verify_directly_issued_by(load("safe/foo-agent-ca.pem"))


@pytest.mark.parametrize(
    ("domain", "name", "status"),
    [
        ("bar.baz", "X.Bar.Baz", 0),
        ("Bar.Baz", "bar.baz", 0),
        (".bar.baz", "x.bar.baz", 0),
        (".bar.baz", "bar.baz", 1),
        ("bar.baz", "foobar.baz", 1),
    ],
)
def test_name_constraints_ignore_case_and_a_leading_dot_permits_only_subdomains(
    run: Run, domain: str, name: str, status: int
) -> None:
    run("tls", "ca", "create", "-name-constraint", "-additional-name-constraint", domain)
    assert run("tls", "cert", "create", "-server", "-additional-dnsname", name).status == status


def test_constrained_ca_signs_only_for_its_domains(run: Run) -> None:
    run("tls", "ca", "create", "-name-constraint", "-additional-name-constraint", "bar.baz")
    found = load("consul-agent-ca.pem").extensions.get_extension_for_class(x509.NameConstraints)
    assert found.critical
    permitted = found.value.permitted_subtrees or []
    assert [one.value for one in permitted] == ["bar.baz", "consul", "localhost"]
    create = ("tls", "cert", "create", "-server", "-additional-dnsname")
    assert run(*create, "x.bar.baz").status == 0
    assert run(*create, "no.way").err == (
        "x509: a root or intermediate certificate is not authorized to sign for this name: "
        'DNS name "no.way" is not permitted by any constraint\n'
    )


@pytest.mark.parametrize(
    ("args", "text"),
    [
        ((), "Please provide either -server, -client, or -cli\n"),
        (("-server", "-cli"), "Please provide either -server, -client, or -cli\n"),
        (("-client", "-node", "x"), "-node requires -server\n"),
        (("-cli", "-ca", "no.pem"), "Error reading CA: open no.pem: no such file or directory\n"),
        (
            ("-cli", "-key", "no.pem"),
            "Error reading CA key: open no.pem: no such file or directory\n",
        ),
        (("-cli", "-ca", "junk.pem"), "no PEM-encoded data found"),
        (("-cli", "-key", "junk.pem"), "no PEM-encoded data found"),
        (
            ("-cli", "-key", "other-agent-ca-key.pem"),
            "x509: certificate signed by unknown authority",
        ),
        (("-cli", "-days", "0"), "-days must be at least 1, not 0\n"),
        (("-cli", "-additional-ipaddress", "bogus"), "not an IP address: bogus\n"),
        (("-cli", "-domain", "ü"), "Error reading CA: open ü-agent-ca.pem: "),
        (("-cli", "-dc", "ü"), "invalid certificate name: cli.ü.consul: "),
        (("-cli", "-dc", "a/b"), "a/b-cli-consul-0.pem: No such file or directory\n"),
        (("-cli", "-days", "abc"), 'invalid value "abc" for flag -days: parse error, '),
        (("-nope",), "flag provided but not defined: -nope"),
    ],
)
def test_invalid_request_is_rejected_and_writes_no_file(
    run: Run, args: tuple[str, ...], text: str
) -> None:
    run("tls", "ca", "create")
    run("tls", "ca", "create", "-domain", "other")
    Path("junk.pem").write_text("junk")
    before = set(Path().iterdir())
    result = run("tls", "cert", "create", *args)
    assert result.status == 1
    assert result.err.startswith(text)
    assert set(Path().iterdir()) == before


def test_expired_ca_does_not_sign() -> None:
    from svcmesh.net.tls.certificates import (
        CertificateError,
        Purpose,
        Subject,
        create_ca,
        issue_certificate,
    )

    authority = create_ca(days=1, now_utc=datetime(2026, 1, 1, tzinfo=UTC))
    subject = Subject(purpose=Purpose.CLI, datacenter="dc1", domain="consul")
    with pytest.raises(CertificateError) as refused:
        issue_certificate(authority, subject, days=1, now_utc=datetime(2026, 1, 3, tzinfo=UTC))
    assert str(refused.value) == (
        "x509: certificate has expired or is not yet valid: "
        "current time 2026-01-03T00:00:00Z is after 2026-01-02T00:00:00Z"
    )


@pytest.mark.parametrize("args", [(), ("ca",), ("cert",), ("cert", "nope")])
def test_without_a_subcommand_usage_is_shown(run: Run, args: tuple[str, ...]) -> None:
    result = run("tls", *args)
    assert (result.status, result.out) == (1, "")
    assert "Usage: svcmesh tls" in result.err


def test_ca_gets_the_given_common_name(run: Run) -> None:
    run("tls", "ca", "create", "-common-name=Shop CA")
    assert load("consul-agent-ca.pem").subject.rfc4514_string() == "CN=Shop CA"


@pytest.mark.parametrize("flag", ["-days=9999999", f"-common-name={'x' * 65}"])
def test_value_that_no_certificate_can_hold_is_named(run: Run, folder: Path, flag: str) -> None:
    assert flag.partition("=")[0] in run("tls", "ca", "create", flag).err
    assert list(folder.iterdir()) == []


def test_empty_additional_names_are_dropped(run: Run) -> None:
    run("tls", "ca", "create")
    flags = "-additional-dnsname=", "-additional-dnsname= a.test", "-additional-ipaddress="
    run("tls", "cert", "create", "-cli", *flags)
    assert names(load("dc1-cli-consul-0.pem")) == ["a.test", "cli.dc1.consul", "localhost"]


def test_ca_with_an_rsa_key_signs_a_certificate(run: Run) -> None:
    key, now = rsa.generate_private_key(65537, 2048), datetime.now(UTC)
    ca = sign(
        key.public_key(), key, name=common_name("corp"), serial=1, not_before=now,
        not_after=now + timedelta(days=900), key_usages=CA_KEY_USAGES,
    )  # fmt: skip
    Path("ca").write_bytes(ca.public_bytes(Encoding.PEM))
    Path("key").write_bytes(key_pem(key))
    assert run("tls", "cert", "create", "-client", "-ca=ca", "-key=key").status == 0
    load("dc1-client-consul-0.pem").verify_directly_issued_by(ca)


def test_empty_additional_constraint_does_not_permit_every_name(run: Run) -> None:
    assert run("tls", "ca", "create", "-name-constraint", "-additional-name-constraint=").err == ""
    extensions = load("consul-agent-ca.pem").extensions
    permitted = extensions.get_extension_for_class(x509.NameConstraints).value.permitted_subtrees
    assert permitted == [x509.DNSName("consul"), x509.DNSName("localhost")]


def test_additional_constraint_without_name_constraint_gets_a_warning(run: Run) -> None:
    result = run("tls", "ca", "create", "-additional-name-constraint=example.com")
    assert (result.status, "can sign for any name" in result.err) == (0, True)


def test_domain_placeholder_is_expanded_in_the_ca_paths(run: Run, folder: Path) -> None:
    run("tls", "ca", "create", "-domain=example")
    paths = f"-ca={folder}/#DOMAIN#-agent-ca.pem", f"-key={folder}/#DOMAIN#-agent-ca-key.pem"
    assert run("tls", "cert", "create", "-client", "-domain=example", *paths).status == 0
    assert load("dc1-client-example-0.pem").issuer == load("example-agent-ca.pem").subject
