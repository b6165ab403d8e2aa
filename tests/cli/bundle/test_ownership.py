"""Root follows no link that the agent's user could have placed."""

import os

import pytest

from cli.bundle.ownership import User, change_owner
from cli.commands.init.host import Host

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")

USER = User(100, 1000)


@pytest.fixture
def private(tmp_path):
    """A directory of root's, with one file."""
    (tmp_path / "private").mkdir()
    (tmp_path / "private/local.keyring").write_text("secret")
    return tmp_path / "private"


@pytest.fixture
def home(tmp_path):
    """A directory of the user's."""
    (tmp_path / "home").mkdir()
    os.chown(tmp_path / "home", *USER)
    return tmp_path / "home"


def owners(directory):
    return {path.stat().st_uid for path in (directory, *directory.rglob("*"))}


def test_links_and_pipes_in_the_tree_are_skipped(home, private):
    (home / "raft").mkdir()
    (home / "raft/log").touch()
    (home / "directory").symlink_to(private)
    (home / "file").symlink_to(private / "local.keyring")
    (home / "hard").hardlink_to(private / "local.keyring")
    os.mkfifo(home / "pipe")
    change_owner(home, USER)
    assert (owners(home / "raft"), owners(private)) == ({100}, {0})


@pytest.mark.parametrize("path", ["link", "link/new"])
def test_link_in_the_users_directory_is_rejected(home, private, path):
    (home / "link").symlink_to(private)
    with pytest.raises(PermissionError, match="link is a symbolic link that UID 100"):
        change_owner(home / path, USER)
    assert (owners(private), os.listdir(private)) == ({0}, ["local.keyring"])


def test_link_in_roots_directory_is_followed_unless_the_user_owns_it(tmp_path, private):
    (tmp_path / "link").symlink_to(private)
    change_owner(tmp_path / "link/new/data", USER)
    assert [(private / path).stat().st_uid for path in ("new", "new/data")] == [0, 100]
    os.lchown(tmp_path / "link", *USER)
    with pytest.raises(PermissionError):
        change_owner(tmp_path / "link", USER)


def test_link_loop_is_an_error(tmp_path):
    (tmp_path / "link").symlink_to("link")
    with pytest.raises(OSError, match="Too many levels"):
        change_owner(tmp_path / "link", USER)


@pytest.mark.parametrize(
    ("link", "target", "step"),
    [
        ("data", ".", Host.create_directories),
        ("data/serf", ".", Host.delete_keyrings),
        ("data/node-id", "local.keyring", lambda host: host.node_id),
    ],
)
def test_init_rejects_the_agents_links(tmp_path, home, private, monkeypatch, link, target, step):
    monkeypatch.setattr(Host, "agent_user", USER)
    change_owner((home / link).parent, USER)
    (home / link).symlink_to(private / target)
    with pytest.raises(PermissionError, match="symbolic link"):
        step(Host(tmp_path / "config", home / "data"))
    assert (owners(private), os.listdir(private)) == ({0}, ["local.keyring"])
