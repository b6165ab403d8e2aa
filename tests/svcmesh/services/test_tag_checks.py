"""Checks that decide a tag of their instance."""

from asyncio import sleep

import pytest

from svcmesh.catalog.records import RECORD_BYTES_MAX, HealthStatus
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.errors import ConfigError
from svcmesh.services.definitions.check_parsing import check_to_json, parse_check_definition
from svcmesh.services.definitions.consul_versions import too_new_for
from tests.support.virtual import in_virtual_time
from tests.svcmesh.services.host import PROBE_S, defined, settle

PASSING, WARNING, CRITICAL = HealthStatus.PASSING, HealthStatus.WARNING, HealthStatus.CRITICAL
HTTP = {"HTTP": "http://127.0.0.1/", "Interval": "1s", "TTL": None}


def database(tag="primary", **fields):
    return defined("db", Check={"CheckID": "role", "TTL": "1m", "Tag": tag}, **fields)


def check(**fields):
    body = {"Name": "second", "ServiceID": "db", "TTL": "1m", **fields}
    return parse_check_definition(body, where="", strict=True)


def tags(host, service_id="db"):
    return host.services[service_id].tags


@pytest.mark.parametrize("status", [WARNING, CRITICAL])
@in_virtual_time
async def test_tag_follows_its_check_and_health_does_not(host, status, caplog):
    local = host.start([database(Tags=["PRIMARY", "v7"])])
    await local.register_check(check(ServiceID="", TTL=None, AliasService="db"))
    assert tags(host) == ("v7",)
    await local.report("role", PASSING, "leader")
    assert tags(host) == ("v7", "primary")
    assert [one.tags for one in local.running.service_records()] == [("v7", "primary")]
    assert host.checks["role"].output == 'Tag "primary" is on: leader'
    await local.report("role", status, "follower")
    await settle()
    assert tags(host) == ("v7",)
    assert host.checks["role"].output == 'Tag "primary" is off: follower'
    assert host.statuses == {"role": PASSING, "second": PASSING}
    assert host.checks["role"].service_tags == ("PRIMARY", "v7")
    assert local.running.services["db"].record.tags == ("PRIMARY", "v7")
    assert [one for one in caplog.records if one.levelname == "WARNING"] == []
    await host.stop()


@in_virtual_time
async def test_all_checks_of_a_tag_must_pass_until_they_are_removed(host):
    local = host.start([database()])
    await local.report("role", PASSING, "")
    await local.register_check(check(Tag="Primary"))
    assert tags(host) == ()
    await local.deregister_check("second")
    assert tags(host) == ("primary",)
    await local.deregister_check("role")
    assert tags(host) == ()
    await host.stop()


@in_virtual_time
async def test_sidecar_has_the_tag_of_its_instance_until_the_ttl_expires(host):
    local = host.start([database(Port=1, Connect={"SidecarService": {}})])
    await local.report("role", PASSING, "")
    assert tags(host, "db-sidecar-proxy") == ("primary",)
    await sleep(61)
    assert tags(host) == tags(host, "db-sidecar-proxy") == ()
    await host.stop()


@in_virtual_time
async def test_service_that_is_only_named_like_a_sidecar_gets_no_tag(host):
    local = host.start([database(), defined("db-sidecar-proxy")])
    await local.report("role", PASSING, "")
    assert tags(host, "db-sidecar-proxy") == ()
    await host.stop()


@pytest.mark.parametrize("event", ["reload", "register", "restart", "crash", "reboot"])
@pytest.mark.parametrize("old", ["primary", "replica", ""])
@in_virtual_time
async def test_result_is_kept_unless_the_tag_changes_or_the_host_reboots(host, event, old):
    local = host.start([database(old)])
    await local.report("role", PASSING, "")
    if event == "reload":
        await local.reconfigure([database()])
    elif event == "register":
        await local.register_service(database())
    else:
        await (host.crash() if event == "crash" else host.stop())
        if event == "reboot":
            host.boot_id = "second boot"
        host.start([database()])
    assert tags(host) == (("primary",) if old == "primary" and event != "reboot" else ())
    await host.stop()


@in_virtual_time
async def test_registered_tag_check_and_its_result_survive_a_restart(host):
    await host.start().register_service(database())
    await host.local.report("role", PASSING, "")
    await host.stop()
    host.start()
    assert tags(host) == ("primary",)
    await host.stop()


def probed_database(interval):
    thresholds = {"SuccessBeforePassing": 3, "FailuresBeforeCritical": 3}
    return defined(
        "db", Check={"TCP": "db:1", "Interval": interval, "Tag": "primary", **thresholds}
    )


@pytest.mark.parametrize("result", [PASSING, WARNING, CRITICAL])
@pytest.mark.parametrize("event", ["stop", "crash", "stop and reload"])
@in_virtual_time
async def test_restored_tag_stays_until_an_immediate_run_decides(host, event, result):
    host.start([probed_database("1s")])
    await sleep(10)
    await (host.crash() if event == "crash" else host.stop())
    host.results["db:1"] = result
    others = defined(Checks=[{"TCP": "web:1", "Interval": "1h"}] * 20)
    if event == "stop and reload":
        host.start([probed_database("2h")])
        await settle()
        await host.local.reconfigure([probed_database("1h")])
    else:
        host.start([others, probed_database("1h")])
    await sleep(PROBE_S / 2)
    assert tags(host) == ("primary",)
    await sleep(PROBE_S)
    assert tags(host) == (("primary",) if result is PASSING else ())
    await host.stop()


@in_virtual_time
async def test_restart_does_not_turn_a_tag_on_before_its_threshold(host):
    for _ in range(2):
        host.start([probed_database("1h")])
        await sleep(2 * PROBE_S)
        assert tags(host) == ()
        await host.stop()


@in_virtual_time
async def test_tags_of_checks_count_toward_the_size_of_the_service(host):
    meta = {f"key{number}": "x" * 512 for number in range(64)}
    room = RECORD_BYTES_MAX - len(encode_body(defined("db", Meta=meta).record))
    large = {"Meta": meta, "Tags": ["x" * (room - 100)]}
    local = host.start()
    await local.register_service(defined("db", **large))
    await local.register_check(check(Tag="a" * 63))
    await local.register_check(check(Tag="b" * 63))
    with pytest.raises(ConfigError, match="a service"):
        await local.register_check(check(Name="third", Tag="c" * 63))
    with pytest.raises(ConfigError, match="a service"):
        await local.register_service(database("c" * 63, **large))
    with pytest.raises(ConfigError, match="a service"):
        defined("db", Checks=[{"TTL": "1m", "Tag": letter * 63} for letter in "ab"], **large)
    await host.stop()


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"Tag": "a.b"}, "Tag must be at most 63 letters, digits, dashes or underscores"),
        ({"Tag": "a" * 64}, "Tag must be at most 63"),
        ({"Tag": "a", "ServiceID": ""}, "Tag requires a service"),
        ({"Tag": "a", "TTL": None, "AliasService": "b"}, "Tag cannot be set for Alias checks"),
        ({"Tag": "a", "DeregisterCriticalServiceAfter": "1m"}, "Tag cannot be combined with Dereg"),
        ({"Tag": "a", "Status": "warning"}, "Tag cannot be combined with an initial Status"),
        ({"PassingStatusCodes": [200]}, "PassingStatusCodes requires HTTP"),
        ({**HTTP, "PassingStatusCodes": [200, 199]}, "PassingStatusCodes must be from 200 to 599"),
        ({**HTTP, "PassingStatusCodes": [600]}, "PassingStatusCodes must be from 200 to 599"),
    ],
)
def test_invalid_definition_is_rejected(fields, error):
    with pytest.raises(ConfigError, match=f"^Invalid check: {error}"):
        check(**fields)


def test_saved_fields_block_a_rollback_to_any_consul_version():
    saved = check_to_json(check(Tag="primary", PassingStatusCodes=[200, 599], **HTTP))
    assert [*too_new_for("9.9.9", {"Checks": [saved]})] == [
        "PassingStatusCodes is not supported by Consul",
        "Tag is not supported by Consul",
    ]
