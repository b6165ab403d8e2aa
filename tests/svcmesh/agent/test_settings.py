from unittest.mock import MagicMock

from svcmesh.agent.settings import restart_wait_s, server_settings
from svcmesh.config import load_config
from svcmesh.store.server.autopilot import unpack_settings
from svcmesh.store.state.autopilot_component import AUTOPILOT_DEFAULTS


def test_autopilot_that_is_not_configured_is_that_of_a_new_store() -> None:
    settings = server_settings(load_config({"dev": True}, []), MagicMock(), MagicMock())
    assert settings is not None
    assert settings.autopilot == unpack_settings(AUTOPILOT_DEFAULTS)


def test_who_restarts_is_waited_for_longer_where_it_is_known_that_the_host_goes_on() -> None:
    config = load_config({"dev": True}, [])
    assert restart_wait_s(config, is_managed=False) < restart_wait_s(config, is_managed=True)
    config = load_config({"dev": True, "hcl": ('restart_wait = "7s"',)}, [])
    assert {restart_wait_s(config, is_managed=managed) for managed in (False, True)} == {7.0}
