"""Validation of the catalog replication settings."""

import pytest

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.errors import ConfigError


def test_each_setting_must_be_positive():
    for name in ReplicaConfig.__struct_fields__:
        with pytest.raises(ConfigError, match=f"^{name}: "):
            ReplicaConfig(**{name: 0})


def test_page_may_take_at_most_a_quarter_of_a_message():
    assert ReplicaConfig(page_bytes=100, message_bytes_max=400).page_bytes == 100
    with pytest.raises(ConfigError, match=r"^page_bytes: "):
        ReplicaConfig(page_bytes=100, message_bytes_max=399)
