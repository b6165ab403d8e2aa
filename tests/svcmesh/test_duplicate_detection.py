"""Finding duplicate names in a long list takes linear time."""

from collections.abc import Callable

import pytest

from svcmesh.acl.logins import read_config
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields
from svcmesh.services.definitions.config_entries import parse_entry
from tests.support.growth import FACTOR, RATIO_MAX, TRIALS, cpu_time_s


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
        return cpu_time_s(parse, names)

    cpu_s(1)  # Leave imports out of the comparison.
    assert any(cpu_s(FACTOR * count) < RATIO_MAX * cpu_s(count) for _ in range(TRIALS))
