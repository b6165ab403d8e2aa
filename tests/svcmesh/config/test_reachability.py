"""Warnings about advertised addresses that other hosts cannot reach."""

import pytest
from msgspec.structs import replace

from svcmesh.config import load_config
from svcmesh.config.reachability import address_warnings
from svcmesh.diagnostics.detectors.address import address_problems
from tests.svcmesh.config.hosts import DOCKER, LOOPBACK, PRIVATE, PUBLIC, PUBLIC_IPV6

TEMPLATE = "{{ GetPrivateIP }}"
SERVER = {"server": True, "bind": "10.0.0.5", "serf-wan-bind": "11.0.0.5"}


def configured(host, flags):
    flags = {"data-dir": "/data", "node": "n1", **flags}
    return load_config(flags, [], addresses_of_host=lambda: [LOOPBACK, *host])


@pytest.mark.parametrize(
    ("host", "flags", "text", "advice"),
    [
        ([PUBLIC, DOCKER], {}, "172.17.0.1 is on the local bridge docker0", "Set bind_addr"),
        ([PUBLIC_IPV6], {}, "127.0.0.1 is on the loopback interface", "Set bind_addr"),
        ([PRIVATE, DOCKER], {"bind": TEMPLATE}, "also has 10.0.0.5 (eth1)", "Set bind_addr"),
        ([PUBLIC, DOCKER], {"advertise": TEMPLATE}, "docker0", "Set advertise_addr"),
        (
            [PUBLIC, DOCKER],
            {"bind": "{{ GetPreferredIP `172.17.0.1/16` `docker0` }}"},
            "also has 11.0.0.5 (eth0)",
            "Set bind_addr",
        ),
        ([], SERVER, "port 8300 of the serf_wan address 11.0.0.5", "Set bind_addr to 0.0.0.0"),
    ],
)
def test_unreachable_address_is_a_warning_with_advice(host, flags, text, advice) -> None:
    config = configured(host, flags)
    [problem] = address_problems(address_warnings(config, lambda: [LOOPBACK, *host]), "n1")
    assert [f"{one}." for one in config.warnings] == [f"{problem.text}. {problem.advice}"]
    assert text in problem.text
    assert problem.advice.startswith(advice)


@pytest.mark.parametrize(
    ("host", "flags"),
    [
        ([], {}),
        ([DOCKER], {}),
        ([PUBLIC, PRIVATE], {}),
        ([replace(PUBLIC, flags=frozenset()), DOCKER], {}),
        ([PUBLIC, DOCKER], {"bind": "172.17.0.1"}),
        ([PUBLIC, DOCKER], {"advertise": "172.17.0.1"}),
        ([PUBLIC, DOCKER], {"bind": '{{ GetInterfaceIP "docker0" }}'}),
        ([PUBLIC, DOCKER], {"bind": TEMPLATE, "advertise": "11.0.0.5"}),
        ([PUBLIC], {"dev": True, "data-dir": None}),
        ([], SERVER | {"server": False}),
        ([], SERVER | {"bind": "0.0.0.0", "advertise": "10.0.0.5"}),
        ([], SERVER | {"serf-wan-bind": "10.0.0.5"}),
        ([], SERVER | {"serf-wan-bind": None, "advertise-wan": "11.0.0.5"}),
    ],
)
def test_reachable_explicit_or_only_address_causes_no_warning(host, flags) -> None:
    assert configured(host, flags).warnings == ()


def test_address_that_the_host_has_lost_since_startup_causes_no_warning() -> None:
    config = load_config({"data-dir": "/data"}, [], addresses_of_host=lambda: [PRIVATE])
    assert address_warnings(config, lambda: [PUBLIC]) == []
