"""Finding duplicate names in a long list takes linear time."""

import time
from collections.abc import Callable

import pytest

from svcmesh.acl.logins import read_config
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.services.definitions.config_entries import parse_entry
from tests.growth import FACTOR, RATIO_MAX, TRIALS

MEASURABLE_S = 0.03
"""Some CPU clocks advance only every 10 ms, so a short call is repeated for this long."""


def parse_intentions(names: list[str]) -> None:
    sources = [{"Name": name, "Action": "allow"} for name in names]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    parse_entry(JsonFields(entry, DecodeOptions()))


def parse_auth_method(names: list[str]) -> None:
    read_config(
        {"JWKSURL": "https://127.0.0.1/keys", "ClaimMappings": {name: name for name in names}}
    )


@pytest.mark.parametrize(
    ("parse", "count"),
    [pytest.param(parse_intentions, 2000, marks=pytest.mark.slow), (parse_auth_method, 500)],
)
def test_long_list_is_parsed_in_linear_time(parse: Callable[[list[str]], None], count: int) -> None:
    def cpu_s(size: int) -> float:
        names = [f"s{number:05}" for number in range(size)]
        started_s, calls = time.process_time(), 0
        while (used_s := time.process_time() - started_s) < MEASURABLE_S or not calls:
            parse(names)
            calls += 1
        return used_s / calls

    cpu_s(1)  # Leave imports out of the comparison.
    assert any(cpu_s(FACTOR * count) < RATIO_MAX * cpu_s(count) for _ in range(TRIALS))
