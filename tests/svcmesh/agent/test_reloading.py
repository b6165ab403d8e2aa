"""Applying a reloaded configuration to the agent's components."""

import asyncio
from dataclasses import replace

import pytest

from svcmesh.agent.reloading import Apply, CurrentConfig, Reloading
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.reloading import Reload, SettingChange
from svcmesh.config.settings.agent import BY_PATH, SETTINGS
from svcmesh.errors import ConfigError

CONFIG = load_config({"dev": True}, [])
FRESH = replace(CONFIG, log_level="DEBUG")


def found(*paths: str) -> Reload:
    changes = [SettingChange(BY_PATH[path], "a", "b") for path in paths]
    return Reload(
        FRESH,
        applied=tuple(change for change in changes if change.setting.reloadable),
        needs_restart=tuple(change for change in changes if not change.setting.reloadable),
    )


class Told:
    def __init__(self, outcome: Reload | ConfigError) -> None:
        self.calls: list[str] = []
        self._outcome = outcome
        names = {one.path: one.path.split(".")[0] for one in SETTINGS if one.reloadable}
        by_name = {name: self._applier(name) for name in names.values()}
        self.in_force = CurrentConfig(CONFIG)
        self.reloading = Reloading(
            self.in_force,
            appliers={path: by_name[name] for path, name in names.items()},
            apply_files=self._apply_files,
            read=self._read,
        )

    def _applier(self, name: str) -> Apply:
        return lambda config: self.calls.append(f"{name} {config.log_level}")

    async def _apply_files(self, config: AgentConfig) -> list[str]:
        self._applier("definitions")(config)
        return ["certificates: new.pem"]

    def _read(self, running: AgentConfig) -> Reload:
        assert running is CONFIG
        if isinstance(self._outcome, ConfigError):
            raise self._outcome
        return self._outcome


def test_whoever_uses_a_changed_setting_is_told_once_and_definitions_always() -> None:
    told = Told(found("log_level", "dns_config.only_passing", "dns_config.soa.retry"))
    asyncio.run(told.reloading.reload())
    assert told.calls == ["definitions DEBUG", "log_level DEBUG", "dns_config DEBUG"]
    assert told.in_force.config is FRESH


def test_a_replaced_certificate_is_told_without_a_changed_setting() -> None:
    outcome = asyncio.run(Told(found()).reloading.reload())
    assert outcome.applied_lines() == ["certificates: new.pem"]


def test_a_configuration_that_is_wrong_changes_nothing() -> None:
    told = Told(ConfigError("bad"))
    with pytest.raises(ConfigError):
        asyncio.run(told.reloading.reload())
    assert (told.calls, told.in_force.config) == ([], CONFIG)
    assert told.reloading.stats() == {"reloads": 0, "reload_failures": 1, "needs_restart": ""}
    assert told.reloading.facts.refusal == "bad"


def test_what_awaits_a_restart_is_told(caplog: pytest.LogCaptureFixture) -> None:
    told = Told(found("ports.http", "bind_addr"))
    asyncio.run(told.reloading.reload())
    assert told.reloading.stats()["needs_restart"] == "ports.http, bind_addr"
    assert "reload: ports.http: a -> b: needs a restart, not changed" in caplog.text
