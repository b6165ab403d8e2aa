"""The copy of Consul's configuration directory."""

import os
import stat
from pathlib import Path

import pytest

from svcmesh.config import load_config
from svcmesh.errors import ConfigError
from svcmesh.migration.host import config_copy
from svcmesh.migration.host.config_copy import INCOMPLETE_FILE, ConfigCopy


@pytest.fixture
def source(tmp_path):
    (tmp_path / "consul.d").mkdir()
    (tmp_path / "consul.d").chmod(0o755)
    return tmp_path / "consul.d"


@pytest.fixture
def target(tmp_path):
    (tmp_path / "svcmesh.d").mkdir()
    return tmp_path / "svcmesh.d"


def put(path, text="text", mode=0o644):
    if not path.parent.exists():
        path.parent.mkdir(parents=True)
        path.parent.chmod(0o755)
    path.write_text(text)
    path.chmod(mode)


def plan(source, target):
    return ConfigCopy(source, target, data_dir=source / "data")


def copied(source, target):
    copy = plan(source, target)
    copy.write({"zz.hcl": "ui = true"})
    return copy


def names(directory):
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


def test_paths_are_rewritten_and_only_the_agents_group_may_read_the_copy(
    source, target, monkeypatch
):
    group = 992 if os.geteuid() == 0 else os.getegid()
    monkeypatch.setattr(config_copy, "group_id", lambda _: group)
    put(source / "bin/check", f"cd {source}; . {source}/lib; ls /old{source} {source}.bak", 0o755)
    put(source / "binary", f"\0 {source}/lib")
    put(source / "data/node-id")
    copied(source, target)
    assert names(target) == {"bin/check", "binary", "zz.hcl"}
    expected = f"cd {target}; . {target}/lib; ls /old{source} {source}.bak"
    assert (target / "bin/check").read_text() == expected
    assert (target / "binary").read_text() == f"\0 {source}/lib"
    found = [(target / name).stat() for name in ("bin", "bin/check", "binary", "zz.hcl")]
    assert [stat.S_IMODE(one.st_mode) for one in found] == [0o750, 0o750, 0o640, 0o640]
    assert {one.st_gid for one in found} == {group}


def test_private_file_is_copied_only_if_a_setting_names_it(source, target):
    settings = f"""
        # The bootstrap token is in {source}/bootstrap.token
        key_file = "{source}/tls/agent key.pem"
        ca_path = "{source}/cas"
        check {{ args = ["sh", "-c", "{source}/check.sh; ls", "{source}/admin"] }}
    """
    put(source / "consul.hcl", settings, 0o600)
    for name in "bootstrap.token", "tls/agent key.pem", "tls/ca-key.pem", "cas/a.pem", "check.sh":
        put(source / name, mode=0o600)
    for name in "admin", "closed":
        put(source / name / "token")
        (source / name).chmod(0o744)
    copy = copied(source, target)
    assert names(target) == {"consul.hcl", "tls/agent key.pem", "cas/a.pem", "check.sh", "zz.hcl"}
    private = {str(path.relative_to(source)) for path in copy.private}
    assert private == {"bootstrap.token", "tls/ca-key.pem", "admin/token", "closed"}


def test_files_in_a_private_source_are_private(source, target):
    put(source / "consul.hcl", "")
    put(source / "bootstrap.token")
    source.chmod(0o700)
    assert copied(source, target).private == [source / "bootstrap.token"]


def test_existing_file_is_not_replaced(source, target):
    for name in "tls/cert.pem", "tls/ca.pem", "other/file":
        put(source / name)
    put(target / "tls/cert.pem", "new")
    put(target / "other", "new")
    assert copied(source, target).kept == [target / "other", target / "tls/cert.pem"]
    assert (target / "tls/cert.pem").read_text() == "new"
    assert (target / "tls/ca.pem").read_text() == "text"


def test_links_lead_to_the_copy_or_to_the_same_place_outside(source, target, tmp_path):
    put(tmp_path / "shared.hcl", f'key_file = "{source}/key" cert_file = "{source}/current/cert"')
    put(source / "archive/key1", "key", 0o600)
    put(source / "v2/cert", "cert", 0o600)
    (source / "live").mkdir(0o700)
    links = {"key": "live/key", "live/key": "../archive/key1", "current": source / "v2"}
    for name, destination in (links | {"ca": "../ca", "a.hcl": "../shared.hcl"}).items():
        (source / name).symlink_to(destination)
    copied(source, target)
    assert (target / "key").resolve(strict=True) == target / "archive/key1"
    assert (target / "current/cert").resolve(strict=True) == target / "v2/cert"
    assert (target / "ca").readlink() == tmp_path / "ca"
    assert f'"{target}/key"' in (target / "a.hcl").read_text()


def test_file_that_is_too_large_fails_the_plan(source, target):
    put(source / "backup.snap")
    os.truncate(source / "backup.snap", 70 * 2**20)
    with pytest.raises(OSError, match="larger than"):
        plan(source, target)


def test_failed_write_removes_only_what_it_has_created(source, target):
    put(source / "a.hcl", "")
    put(source / "tls/ca.pem")
    (source / "link").symlink_to("tls")
    copy = plan(source, target)
    put(target / "zz.hcl", "written meanwhile")
    with pytest.raises(FileExistsError):
        copy.write({"zz.hcl": ""})
    assert {path.name: path.read_text() for path in target.iterdir()} == {
        "zz.hcl": "written meanwhile"
    }


def test_no_agent_can_start_from_a_copy_in_progress(source, target, monkeypatch):
    put(source / "a.hcl", 'data_dir = "/opt/consul" bind_addr = "127.0.0.1"')
    listings = []

    def sync(_):
        if (target / INCOMPLETE_FILE).exists():
            with pytest.raises(ConfigError, match=INCOMPLETE_FILE):
                load_config({}, [target])
            listings.append({*map(Path, (target / INCOMPLETE_FILE).read_text().splitlines())})

    monkeypatch.setattr(config_copy, "fsync_directory", sync)
    copied(source, target)
    assert listings == [{target / name for name in ("a.hcl", "zz.hcl", INCOMPLETE_FILE)}] * 3
    assert load_config({}, [target]).bind_addr == "127.0.0.1"
