"""Applying a reloaded configuration to the agent's components."""

import asyncio
from base64 import b64encode
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from svcmesh.agent.reload.reloading import Apply, CurrentConfig, Reloading, read_at_use
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.reloading import Reload, SettingChange, reload_config
from svcmesh.config.settings.agent import BY_PATH, SETTINGS
from svcmesh.errors import ConfigError

CONFIG = load_config({"dev": True}, [])
FRESH = replace(CONFIG, log_level="DEBUG")


def reload_result(*paths: str) -> Reload:
    changes = [SettingChange(BY_PATH[path], "a", "b") for path in paths]
    return Reload(
        FRESH,
        applied=tuple(change for change in changes if change.setting.reloadable),
        needs_restart=tuple(change for change in changes if not change.setting.reloadable),
    )


class Recorder:
    def __init__(self, outcome: Reload | ConfigError) -> None:
        self.calls: list[str] = []
        self._outcome = outcome
        names = {one.path: one.path.split(".")[0] for one in SETTINGS if one.reloadable}
        by_name = {name: self._applier(name) for name in names.values()}
        self.current = CurrentConfig(CONFIG)
        self.reloading = Reloading(
            self.current,
            appliers={path: by_name[name] for path, name in names.items()},
            apply_files=self._apply_files,
            read=self._read,
            installed_keys=lambda _: (),
        )

    def _applier(self, name: str) -> Apply:
        return lambda config: self.calls.append(f"{name} {config.log_level}")

    async def _apply_files(self, reload: Reload) -> Reload:
        self._applier("definitions")(reload.config)
        return replace(reload, files=("certificates: new.pem",))

    def _read(self, running: AgentConfig) -> Reload:
        assert running is CONFIG
        if isinstance(self._outcome, ConfigError):
            raise self._outcome
        return self._outcome


def test_each_affected_handler_runs_once_and_definitions_always_apply() -> None:
    recorder = Recorder(
        reload_result("log_level", "dns_config.only_passing", "dns_config.soa.retry")
    )
    asyncio.run(recorder.reloading.reload())
    assert recorder.calls == ["definitions DEBUG", "log_level DEBUG", "dns_config DEBUG"]
    assert recorder.current.config is FRESH


def test_replaced_certificate_is_reported_without_a_changed_setting() -> None:
    outcome = asyncio.run(Recorder(reload_result()).reloading.reload())
    assert outcome.applied_lines() == ["certificates: new.pem"]


def test_invalid_configuration_changes_nothing() -> None:
    recorder = Recorder(ConfigError("bad"))
    with pytest.raises(ConfigError):
        asyncio.run(recorder.reloading.reload())
    assert (recorder.calls, recorder.current.config) == ([], CONFIG)
    assert recorder.reloading.stats() == {"reloads": 0, "reload_failures": 1, "needs_restart": ""}
    assert recorder.reloading.facts.error == "bad"


def test_settings_that_need_a_restart_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    recorder = Recorder(reload_result("ports.http", "bind_addr"))
    asyncio.run(recorder.reloading.reload())
    assert recorder.reloading.stats()["needs_restart"] == "ports.http, bind_addr"
    assert "reload: ports.http: a -> b: needs a restart, not changed" in caplog.text


@pytest.mark.parametrize("setting", ["encrypt", "encrypt_wan"])
async def test_gossip_key_needs_no_restart_once_it_is_installed(
    setting: str, tmp_path: Path
) -> None:
    old, new = b"o" * 32, b"n" * 32
    keyring = [old]

    def configure(key: bytes) -> None:
        (tmp_path / "key.hcl").write_text(f'{setting} = "{b64encode(key).decode()}"')

    async def apply_files(reload: Reload) -> Reload:
        return reload

    configure(old)
    reloading = Reloading(
        CurrentConfig(load_config({"dev": True}, [tmp_path])),
        appliers={one.path: read_at_use for one in SETTINGS if one.reloadable},
        apply_files=apply_files,
        read=partial(reload_config, installed_keys=lambda _: keyring),
        installed_keys=lambda _: keyring,
    )
    configure(new)
    await reloading.reload()
    assert reloading.facts.needs_restart == (setting,)
    keyring.append(new)
    assert (reloading.facts.needs_restart, reloading.stats()["needs_restart"]) == ((), "")
    assert (await reloading.reload()).needs_restart == ()
