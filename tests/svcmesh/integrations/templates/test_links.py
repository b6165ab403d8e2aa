"""Links in an output directory cannot redirect what the template runner writes."""

import errno
import os
from unittest.mock import Mock

import pytest

from svcmesh.integrations.templates.runner import Job
from tests.support.builders import new_template_runner
from tests.svcmesh.integrations.templates.fake_agent import Agent

APP_UID = 12345


async def render(directory, target="out", check=""):
    (directory / "in").write_text("new")
    job = Job(directory / "in", directory / target, "true")
    return await new_template_runner(Agent(), [job], wait_s=0, check=check).run_once()


@pytest.mark.parametrize("name", [".out.new", ".out.pending"])
async def test_link_in_place_of_a_working_file_is_not_followed(tmp_path, name):
    (tmp_path / name).symlink_to("other")
    assert await render(tmp_path)
    assert sorted(one.name for one in tmp_path.iterdir()) == ["in", "out"]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(("destination", "target"), [("etc/../etc/a/b", "out"), ("etc", "out/a/b")])
@pytest.mark.parametrize(
    ("link_owner", "directory_owner", "is_followed"),
    [(APP_UID, 0, False), (APP_UID, APP_UID, True), (0, APP_UID, True)],
)
async def test_root_follows_a_users_link_only_to_that_users_directory(
    tmp_path, destination, target, link_owner, directory_owner, is_followed
):
    (tmp_path / "etc/a").mkdir(parents=True)
    (tmp_path / "out").symlink_to(destination)
    os.chown(tmp_path / "etc/a", directory_owner, -1)
    os.lchown(tmp_path / "out", link_owner, -1)
    assert await render(tmp_path, target) == (tmp_path / "etc/a/b").exists() == is_followed


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_root_creates_no_directory_through_a_users_link(tmp_path):
    (tmp_path / "etc").mkdir()
    (tmp_path / "out").symlink_to("etc")
    os.lchown(tmp_path / "out", APP_UID, -1)
    assert not await render(tmp_path, "out/new/file")
    assert not [*(tmp_path / "etc").iterdir()]


async def test_link_loop_is_logged(tmp_path, caplog):
    (tmp_path / "out").symlink_to(tmp_path / "out")
    assert not await render(tmp_path)
    assert "symbolic links" in caplog.text


async def test_directory_that_becomes_a_link_during_the_write_is_not_followed(tmp_path):
    (tmp_path / "other").mkdir()
    await render(tmp_path, "app/out", f"cd '{tmp_path}' && mv app moved && ln -s other app")
    assert (tmp_path / "moved/out").read_text() == "new"
    assert not [*(tmp_path / "other").iterdir()]


async def test_file_that_becomes_a_link_during_the_write_is_not_followed(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "replace", Mock(side_effect=OSError(errno.EBUSY, "busy")))
    (tmp_path / "other").write_text("old")
    assert not await render(tmp_path, check=f"ln -s other '{tmp_path}/out'")
    assert (tmp_path / "other").read_text() == "old"
