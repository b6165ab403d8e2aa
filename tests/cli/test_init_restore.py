"""The input of `init -restore`. `tests/interop/test_init_restore.py` has real snapshots."""

import gzip
import tarfile
from io import BytesIO
from pathlib import Path
from uuid import uuid4

import pytest

from cli.commands.init.host import Host, Identity
from cli.commands.init.options import Options
from cli.commands.init.restore import key_archive
from cli.commands.init.restore.errors import UnusableFileError
from cli.commands.init.restore.key_archive import read_config_dir_untrusted
from cli.commands.init.restore.lost_server import KEPT, LostServer
from cli.commands.init.restore.saved_tokens import SavedTokens
from cli.commands.init.settings import render_settings
from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord
from svcmesh.acl.records import GLOBAL_MANAGEMENT, NodeIdentity, Token
from svcmesh.agent.enrollment.messages import Grant, ServerSecrets
from svcmesh.config.settings.agent import BY_PATH
from svcmesh.config.sources import read_fragments
from svcmesh.lib.files import FileLimit, FileTooLargeError
from svcmesh.net.tls.cluster_ca import create_cluster_ca

CA = create_cluster_ca()
GRANT = Grant("dc1", CA.certificate, b"l" * 32, server=ServerSecrets(CA.key, b"w" * 32, ()))


def settings(overrides=None):
    host = Host(Path("/etc/svcmesh.d"), Path("/var/lib/svcmesh"))
    options = Options(config_dir=host.config_dir, data_dir=host.data_dir)
    identity = Identity(pin="", datacenter="dc1", is_server=True, node="s1")
    return render_settings(host, options, identity, GRANT, agent_token="a", overrides=overrides)


FILES = {"svcmesh.hcl": settings().encode(), "tls/ca.pem": CA.certificate, "tls/ca-key.pem": CA.key}


def archive(files=FILES, prefix="etc/svcmesh.d/"):
    """Return a tar archive. A file is its content, or the type and target of a link."""
    output = BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(prefix + name)
            if isinstance(content, tuple):
                member.type, member.linkname = content
                tar.addfile(member)
            else:
                member.size = len(content)
                tar.addfile(member, BytesIO(content))
    return output.getvalue()


def with_settings(text):
    return archive(FILES | {"z.hcl": text.encode()})


def read(content):
    return LostServer(read_config_dir_untrusted(content))


@pytest.mark.parametrize("prefix", ["", "./", "/etc/svcmesh.d/", "../../s1/etc/"])
@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_archive_can_be_compressed_and_have_any_leading_path(prefix, pack):
    assert read(pack(archive(prefix=prefix))).grant == GRANT


def test_leftovers_are_ignored_and_other_files_are_named():
    extras = {
        "svcmesh.hcl": (tarfile.LNKTYPE, "etc/svcmesh.d/svcmesh.hcl.bak"),
        "._svcmesh.hcl": b"\0\5",
        "examples/server.hcl": b"?",
        "old/svcmesh.hcl": b"?",
        "linked.hcl": (tarfile.SYMTYPE, "etc/svcmesh.d/svcmesh.hcl"),
        "notes": b"?",
        "db.json": b'{"service": {"name": "db"}}',
    }
    lost = read(archive({"svcmesh.hcl.bak": FILES["svcmesh.hcl"]} | FILES | extras))
    assert lost.grant == GRANT
    others = ["linked.hcl", "notes", "old/svcmesh.hcl"]
    assert lost.omitted_files() == ["the definitions in db.json", *others]


def test_settings_of_the_cluster_are_kept_and_the_others_are_named():
    kept = """
        domain = "corp" alt_domain = "" ports { server = 9300 } recursors = ["10.0.0.53"]
        acl { default_policy = "allow" } gossip_lan { probe_timeout = "250ms" }
        dns_config { enable_truncate = false service_ttl { "*" = "5s" "a.b" = "1m" } }
        http_config { response_headers { "X-Site" = "a" } }
    """
    lost = read(with_settings(f'{kept} retry_join = ["a"] retry_join_wan = ["b"] log_json = true'))
    expected, written = read_fragments({"hcl": [kept, settings(lost.given_settings(KEPT))]})
    assert {name: written.values[name] for name in expected.values} == expected.values
    assert lost.omitted_settings(written.values) == ["log_json", "retry_join", "retry_join_wan"]


def test_global_token_does_not_show_which_datacenter_a_snapshot_is_from():
    local = Token("a", nodes=(NodeIdentity("t1", "dc2"),), is_local=True)
    replicated = Token("b", nodes=(NodeIdentity("s1", "dc1"),))
    assert SavedTokens([local, replicated], []).datacenters == {"dc2"}


def test_every_kept_prefix_matches_a_setting():
    assert [one for one in KEPT if not any(path.startswith(one) for path in BY_PATH)] == []


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_size_of_the_content_is_limited(monkeypatch, pack):
    monkeypatch.setattr(key_archive, "KEY_ARCHIVE", FileLimit("an archive", 20_000))
    with pytest.raises(FileTooLargeError):
        read(pack(archive(FILES | {"a": bytes(15_000), "b": bytes(15_000)})))


def test_management_token_is_the_known_one_or_else_the_oldest_permanent_global_one():
    def token(name, **fields):
        return Token(name, **{"secret": str(uuid4()), "policies": (GLOBAL_MANAGEMENT,)} | fields)

    unusable = [token("narrow", policies=()), token("not a UUID", secret="root")]
    worse = [token("local", is_local=True), token("expiring", expires_ns_utc=1)]
    newer, older = token("newer", create_index=9), token("older", create_index=8)
    saved = SavedTokens([*unusable, *worse, newer, older], [])
    assert saved.management_token([one.secret for one in unusable]) == older
    assert saved.management_token([newer.secret]) == newer
    with pytest.raises(UnusableFileError, match="no management token"):
        SavedTokens(unusable, []).management_token([])


def test_only_servers_of_this_datacenter_are_listed_for_removal():
    def token(node, suffix="", datacenter="dc1"):
        identity = NodeIdentity(node, datacenter)
        return Token(node, description=f"Agent token of {node}{suffix}", nodes=(identity,))

    tokens = [token("s1"), token("t1", datacenter="dc2")]
    tokens += [token("s2", " (join token server)"), token("c1", " (join token client)")]
    join_tokens = [JoinTokenRecord(role.value, role, b"", "") for role in JoinRole]
    assert SavedTokens(tokens, join_tokens).servers("dc1") == {"s1", "s2"}


@pytest.fixture
def refusal(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def error_for(*flags):
        before = set(tmp_path.iterdir())
        result = run("init", "-config-dir=etc", "-data-dir=data", "-node=r1", *flags)
        assert (result.status, set(tmp_path.iterdir())) == (1, before)
        return result.err

    return error_for


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "not a tar archive"),
        (archive()[:700], "truncated"),
        (archive({"a": b""} | FILES)[:512], "truncated"),
        (gzip.compress(archive())[:-4], "truncated"),
        (archive({"a": b""}), "no svcmesh.hcl"),
        (archive({"a/svcmesh.hcl": b"", "b/svcmesh.hcl": b""}, ""), "both a and b"),
        (archive(FILES | {"tls/ca-key.pem": (tarfile.SYMTYPE, "ca.pem")}), "is a link"),
        (archive(FILES | {"tls/ca-key.pem": create_cluster_ca().key}), "does not belong"),
        (with_settings("server = false"), "from a client"),
        (with_settings('primary_datacenter = "dc0"'), "Rebuild a secondary"),
        (with_settings('datacenter = "A" primary_datacenter = "a"'), "-datacenter is dc1"),
        (with_settings("acl { enabled = false }"), "lacks acl.enabled"),
        (with_settings('ca_file = "/opt/ca.pem"'), "lacks the ca_file /opt/ca.pem"),
        (with_settings('ca_path = "/opt"'), "Restore a server manually"),
        (with_settings("encrypt = SECRET"), "z.hcl is invalid"),
        (with_settings("SECRET = 1"), "z.hcl is invalid"),
        (with_settings('encrypt = "SECRET!"'), "encrypt is not a gossip key"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_archive_is_named_and_changes_nothing(refusal, content, cause):
    Path("keys.tar").write_bytes(content)
    error = refusal("-restore=backup.snap", "-keys=keys.tar", "-datacenter=dc1")
    assert error.startswith("Cannot use -keys=keys.tar: ")
    assert cause in error
    assert "SECRET" not in error


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("-restore=a", "requires both"),
        ("-keys=b", "requires both"),
        ("-records=c", "requires both"),
        ("-restore= -keys=", "expected the name of a file"),
        ("-restore=a -keys=b", "-keys=b: no such file"),
        ("-restore=a -keys=b -join=s1", "cannot be combined"),
        ("-restore=a -keys=b -join-wan=s1 -datacenter=dc2", "cannot be combined"),
        ("-restore=a -keys=b -records=data/external.journal", "could change it"),
    ],
)
def test_wrong_flags_change_nothing(refusal, flags, error):
    assert error in refusal(*flags.split())
