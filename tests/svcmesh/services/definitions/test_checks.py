"""The defaults of a check definition, and the type of an external check."""

import json

import pytest

from svcmesh.lib.golang.json_fields import DecodeOptions, FieldError, JsonFields
from svcmesh.services.definitions.check_parsing import parse_check_definition
from svcmesh.services.definitions.external import parse_check

TCP = {"TCP": "db:1", "Interval": "5s"}


def parse(**fields):
    return parse_check_definition({"Name": "c", **fields}, where="", strict=True)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (TCP, ("5s", "10s", False)),
        (TCP | {"Interval": "1ms", "Timeout": "2s"}, ("1s", "2s", False)),
        ({"ScriptArgs": ["true"], "Interval": "5s"}, ("5s", "30s", True)),
        ({"TTL": "7s", "Timeout": "2s"}, ("7s", "", False)),
        ({"AliasService": "db"}, ("", "", False)),
    ],
)
def test_schedule_depends_on_the_type(fields, expected):
    check = parse(**fields)
    assert (check.interval, check.timeout, check.runs_commands) == expected


@pytest.mark.parametrize(("given", "used_s"), [("0s", 0), ("-1s", 0), ("1s", 60), ("61s", 61)])
def test_deregistration_is_off_or_takes_at_least_a_minute(given, used_s):
    assert parse(**TCP, DeregisterCriticalServiceAfter=given).deregister_after_s == used_s


@pytest.mark.parametrize(("given", "used"), [(-1, 0), (3, 3)])
def test_thresholds_are_never_negative(given, used):
    check = parse(
        **TCP, SuccessBeforePassing=given, FailuresBeforeWarning=given, FailuresBeforeCritical=given
    )
    assert check.success_before_passing == used
    assert check.failures_before_warning == check.failures_before_critical == used


def test_id_stands_in_for_the_name_only_in_a_file():
    assert parse_check_definition({"ID": "c", **TCP}, where="check", strict=True).name == "c"
    with pytest.raises(FieldError, match="Missing check name"):
        parse(ID="c", Name="", **TCP)


@pytest.mark.parametrize(
    ("definition", "with_interval", "without_interval"),
    [
        ({}, "", ""),
        ({"GRPC": "x", "HTTP": "x", "TLSSkipVerify": True}, "grpc", ""),
        ({"HTTP": "x", "Header": {"A": ["b"]}, "TTL": 5_000_000_000}, "http", "ttl"),
        ({"TCP": "x", "AliasNode": "x"}, "tcp", "alias"),
        ({"UDP": "x", "AliasService": "x"}, "udp", "alias"),
        ({"ScriptArgs": ["x"], "OutputMaxSize": 5}, "script", ""),
        ({"ScriptArgs": ["x"], "DockerContainerID": "x"}, "docker", ""),
        ({"H2PING": "x"}, "h2ping", ""),
        ({"OSService": "x"}, "os_service", ""),
    ],
)
def test_external_check_keeps_its_definition_and_infers_its_type(
    definition, with_interval, without_interval
):
    timed, untimed = (
        parse_check(JsonFields({"Name": "c", "Definition": definition | more}), "node")
        for more in ({"IntervalDuration": "5s"}, {})
    )
    assert (timed.type, untimed.type) == (with_interval, without_interval)
    assert json.loads(timed.definition) == definition | {"Interval": "5s"}


def test_import_rejects_an_external_definition_that_would_lose_a_field():
    fields = JsonFields({"Name": "c", "Definition": {"Later": 1}}, DecodeOptions(is_lossless=True))
    with pytest.raises(FieldError, match="Later"):
        parse_check(fields, "node")


def test_obsolete_script_field_gets_advice_to_use_a_list():
    with pytest.raises(FieldError, match=r"check.script \(did you mean args = \["):
        parse_check_definition({"id": "c", "script": "true"}, where="check", strict=True)
