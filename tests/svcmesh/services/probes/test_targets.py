"""The probes against the table of targets, and the warnings about targets that cannot work."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from svcmesh.config.loading import load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.check_parsing import parse_check_definition
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes import lookups, racing
from svcmesh.services.probes.dialing import Dialer
from tests.svcmesh.services.probes.targets import NODE, Target, running_targets


def parse(fields: dict[str, Any]) -> CheckDefinition:
    given = {"Name": "c", "Interval": "1s", "Timeout": "20s", **fields}
    return parse_check_definition(given, where="", strict=True)


async def test_every_target_has_the_expected_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_targets(tmp_path) as targets:
        monkeypatch.setattr(lookups, "HOSTS_FILE", targets.hosts_file)
        monkeypatch.setattr(racing, "ATTEMPT_DELAY_S", 0.01)
        for name, value in targets.environment.items():
            monkeypatch.setenv(name, value)
        hcl = f"""enable_agent_tls_for_checks = true ca_file = "{targets.ca_file}"
            cert_file = "{targets.cert_file}" key_file = "{targets.cert_file}" """
        config = load_config({"dev": True, "node": NODE, "hcl": (hcl,)}, [])
        dialers = Dialer(), Dialer(agent_tls=TlsMaterial(tls_settings(config)).for_checks)

        async def mismatch(row: Target) -> str:
            definition = parse(row.definition)
            result = await run_probe(definition, dialers[row.uses_agent_tls], output_bytes_max=500)
            is_right = (result.status == "passing") is row.passes and row.output in result.output
            return "".join(definition.warnings()) if is_right else f"{row.name}: {result}"

        assert [*filter(None, await asyncio.gather(*map(mismatch, targets.rows)))] == []


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"HTTP": "localhost:8080/healthz"}, "starts with http://"),
        ({"HTTP": "u:hunter2@localhost/"}, "starts with http://"),
        ({"HTTP": "http:///x"}, "no Host"),
        ({"HTTP": "http://h:PORT/"}, "invalid HTTP request"),
        ({"HTTP": "http://h:0/"}, "the port is 0"),
        ({"HTTP": "http://${HOST}/"}, "neither an IP address nor a host name"),
        ({"HTTP": "http://h/100%"}, "invalid URL escape"),
        ({"HTTP": "http://h/", "Method": "GET /"}, "invalid method"),
        ({"HTTP": "http://h/", "Header": {"A:": ["b"]}}, "invalid header field name"),
        ({"TCP": "localhost"}, "missing port"),
        ({"TCP": "::1:80"}, "too many colons"),
        ({"TCP": "h:80/x"}, "unknown port"),
        ({"TCP": "10.0.0.256:80"}, "neither an IP address nor a host name"),
        ({"TCP": "tcp://u:hunter2@h:80"}, "without a scheme"),
        ({"UDP": "h:65536"}, "invalid port"),
        ({"GRPC": "h/service"}, "missing port"),
        ({"GRPC": "http://h:1"}, "without a scheme"),
        ({"H2PING": "[::1]"}, "missing port"),
        ({"Args": ["curl -f localhost"]}, "separate strings"),
        ({"Args": [""], "DockerContainerID": "db"}, "expected a program name"),
    ],
)
def test_target_that_cannot_work_gets_a_warning(fields: dict[str, Any], reason: str) -> None:
    (warning,) = parse(fields).warnings()
    assert warning.startswith('Check "c" can never pass: ')
    assert reason in warning
    assert "hunter2" not in warning


def test_configuration_warns_about_the_checks_of_nodes_services_and_sidecars() -> None:
    check = 'check { name = "%s" tcp = "h" interval = "1s" }'
    sidecar = f"connect {{ sidecar_service {{ {check % 'c'} }} }}"
    hcl = f'{check % "a"} service {{ name = "web" port = 1 {check % "b"} {sidecar} }}'
    warnings = load_config({"dev": True, "hcl": (hcl,)}, []).warnings
    checks = sorted(text.split('"')[1] for text in warnings if "can never pass" in text)
    assert checks == ["a", "service:web", "service:web-sidecar-proxy"]


def test_interval_without_a_unit_is_raised_to_the_minimum_with_a_warning() -> None:
    check = parse({"TCP": "h:1", "Interval": 10, "DeregisterCriticalServiceAfter": 90})
    assert (check.interval_s, check.deregister_after_s) == (1.0, 60.0)
    assert [text.split()[2] for text in check.warnings()] == [
        "Interval",
        "DeregisterCriticalServiceAfter",
    ]
    assert parse({"TTL": "5s", "Interval": None, "Timeout": 5}).warnings() == []
