"""Each setting value either works or is rejected with an error that names the setting."""

from dataclasses import fields
from math import isnan, nan
from typing import Any

import pytest

from gossip.config import SerfConfig, SwimConfig
from gossip.errors import ConfigError
from tests.gossip.machines import Bench

KINDS = {"swim": SwimConfig, "serf": SerfConfig}


@pytest.mark.parametrize("value", [0, 1, nan])
@pytest.mark.parametrize("kind", KINDS)
def test_setting_works_or_is_rejected_by_name(kind: str, value: float) -> None:
    config = KINDS[kind]
    for setting in fields(config):
        overrides: dict[str, Any] = {setting.name: value}
        message = ""
        try:
            Bench(members=3, **{kind: config(**overrides)}).run_for(3.0)
        except ConfigError as error:
            message = str(error)
        if message or isnan(value):
            assert setting.name in message
