import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from svcmesh.agent.reload import auto_reload
from svcmesh.agent.reload.auto_reload import reload_on_change, stamps
from svcmesh.agent.reload.reloading import CurrentConfig, Reloading, read_at_use
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.reloading import Reload, reload_config
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.config.stamps import Stamps
from svcmesh.errors import ConfigError
from tests.support.patience import until


class Reloader:
    """Runs automatic reloading on a configuration directory."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._polls = 0
        self.during_reload: Callable[[], object] = lambda: None
        self._applied: asyncio.Queue[AgentConfig] = asyncio.Queue()

        def poll(config: AgentConfig) -> Stamps:
            self._polls += 1
            return stamps(config)

        async def apply_files(reload: Reload) -> Reload:
            self.during_reload()
            self._applied.put_nowait(reload.config)
            return reload

        monkeypatch.setattr(auto_reload, "stamps", poll)
        current = CurrentConfig(load_config({"dev": True}, [directory]))
        reloading = Reloading(
            current,
            appliers={one.path: read_at_use for one in SETTINGS if one.reloadable},
            apply_files=apply_files,
            read=reload_config,
            installed_keys=lambda _: (),
        )
        self.task = asyncio.create_task(reload_on_change(current, reloading, poll_s=0.01))

    async def wait_for_polls(self, count: int = 2) -> None:
        """Wait for `count` more polls. Two guarantee that one has completed."""
        until_count = self._polls + count
        await until(lambda: self._polls >= until_count)

    async def applied(self) -> AgentConfig:
        async with asyncio.timeout(60):
            return await self._applied.get()

    @property
    def has_applied(self) -> bool:
        return not self._applied.empty()


async def test_changed_files_are_reloaded_automatically(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a.json").write_text('{"log_level": "info"}')
    bench = Reloader(tmp_path, monkeypatch)
    for name, level in (("a.json", "WARN"), ("b.json", "DEBUG")):
        await bench.wait_for_polls()
        (tmp_path / name).write_text(f'{{"log_level": "{level}"}}')
        assert (await bench.applied()).log_level == level
    bench.task.cancel()


async def test_services_survive_a_deployment_that_deletes_all_files_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def deploy(*names: str) -> None:
        for name in names:
            (tmp_path / f"{name}.json").write_text(f'{{"service": {{"name": "{name}"}}}}')

    def remove() -> None:
        for path in tmp_path.iterdir():
            path.unlink()

    monkeypatch.setattr(auto_reload, "MISSING_POLLS", 1_000_000)
    deploy("web", "db")
    bench = Reloader(tmp_path, monkeypatch)
    await bench.wait_for_polls()
    remove()
    await bench.wait_for_polls(10)
    assert not bench.has_applied
    assert f"{tmp_path}/db.json, {tmp_path}/web.json missing" in caplog.text
    deploy("web", "db")
    assert [one.id for one in (await bench.applied()).services] == ["db", "web"]
    await bench.wait_for_polls()
    remove()
    deploy("web2")
    assert [one.id for one in (await bench.applied()).services] == ["web2"], (
        "a real change is applied"
    )
    monkeypatch.setattr(auto_reload, "MISSING_POLLS", 10)
    await bench.wait_for_polls()
    remove()
    assert (await bench.applied()).services == (), "a lasting deletion is applied"
    bench.task.cancel()


def test_editor_swap_file_is_not_a_change(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text("{}")
    config = load_config({"dev": True}, [tmp_path])
    before = stamps(config)
    (tmp_path / ".a.json.swp").touch()
    assert stamps(config) == before
    assert before[tmp_path]


def test_removing_a_dangling_symlink_is_a_change(tmp_path: Path) -> None:
    # Kubernetes removes a mounted file by deleting the link's target first, then the link.
    config = load_config({"dev": True}, [tmp_path])
    link = tmp_path / "a.json"
    link.symlink_to("..data/a.json")
    before = stamps(config)
    link.unlink()
    assert stamps(config) != before


async def test_file_written_during_startup_is_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Reloader(tmp_path, monkeypatch)
    (tmp_path / "a.json").write_text('{"log_level": "warn"}')
    assert (await bench.applied()).log_level == "WARN"
    bench.task.cancel()


async def test_file_written_during_a_reload_is_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Reloader(tmp_path, monkeypatch)
    await bench.wait_for_polls()
    bench.during_reload = lambda: (tmp_path / "b.json").write_text('{"log_level": "debug"}')
    (tmp_path / "a.json").write_text('{"log_level": "warn"}')
    assert (await bench.applied()).log_level == "WARN"
    assert (await bench.applied()).log_level == "DEBUG"
    bench.task.cancel()


async def test_failed_reload_is_retried_and_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    errors = [ConfigError("no such certificate")] * 3

    def fail_at_first() -> None:
        if errors:
            raise errors.pop()

    bench = Reloader(tmp_path, monkeypatch)
    bench.during_reload = fail_at_first
    (tmp_path / "a.json").write_text('{"log_level": "warn"}')
    assert (await bench.applied()).log_level == "WARN"
    assert caplog.text.count("no such certificate") == 1
    bench.task.cancel()


def test_certificate_replaced_during_startup_is_a_change(tmp_path: Path) -> None:
    ca_file = tmp_path / "ca.pem"
    ca_file.write_text("old")
    config = load_config({"dev": True, "hcl": f'ca_file = "{ca_file}"'}, [])
    assert stamps(config) == config.origin.stamps
    ca_file.write_text("renewed")
    assert stamps(config) != config.origin.stamps
