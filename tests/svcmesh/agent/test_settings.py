from unittest.mock import MagicMock

from svcmesh.agent.settings import restart_wait_s, server_settings
from svcmesh.config import load_config
from svcmesh.store.server.autopilot import unpack_settings
from svcmesh.store.state.autopilot_component import AUTOPILOT_DEFAULTS


def test_default_autopilot_settings_match_those_of_a_new_store() -> None:
    settings = server_settings(load_config({"dev": True}, []), MagicMock(), MagicMock())
    assert settings is not None
    assert settings.autopilot == unpack_settings(AUTOPILOT_DEFAULTS)


def test_default_restart_wait_is_longer_under_a_service_manager() -> None:
    config = load_config({"dev": True}, [])
    assert restart_wait_s(config, is_managed=False) < restart_wait_s(config, is_managed=True)
    config = load_config({"dev": True, "hcl": ('restart_wait = "7s"',)}, [])
    assert {restart_wait_s(config, is_managed=managed) for managed in (False, True)} == {7.0}
