"""Registering a service again removes the checks that only its earlier definitions had."""

import json

import pytest

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.definitions.check_parsing import parse_check_definition
from svcmesh.services.definitions.services import parse_service_definition
from svcmesh.services.persistence import EMBEDDED, check_plan, load_persisted
from tests.svcmesh.services.world import persisted_check_ids, play

TTL = {"TTL": "1h"}
NAMED = {"CheckID": "named", **TTL}


def web(*checks):
    return parse_service_definition({"Name": "web", "Checks": [*checks]}, where="", strict=True)


def standalone(check_id):
    body = {"Name": check_id, "ServiceID": "web", **TTL}
    return parse_check_definition(body, where="", strict=True)


@pytest.mark.parametrize(
    ("old", "new", "replaces_embedded", "expected"),
    [
        ([TTL], [TTL, TTL], False, {"service:web:1", "service:web:2"}),
        ([TTL, TTL, NAMED], [TTL], False, {"service:web", "named"}),
        ([TTL], [NAMED], False, {"service:web", "named"}),
        ([TTL], [], False, {"service:web"}),
        ([TTL, NAMED], [], True, set()),
        ([NAMED], [TTL], True, {"service:web"}),
    ],
)
def test_registration_after_a_restart_removes_only_superseded_checks(
    tmp_path, old, new, replaces_embedded, expected
):
    others = {"own", "service:web:9"}

    async def first(local, published, data_dir):
        await local.register_service(web(*old))
        for check_id in sorted(others):
            await local.register_check(standalone(check_id))
        await local.set_maintenance("web", "repairs")

    async def second(local, published, data_dir):
        local.load(load_persisted(data_dir), [])
        await local.register_service(web(*new), replaces_embedded=replaces_embedded)
        assert {*published.statuses} == expected | others | {"_service_maintenance:web"}
        assert persisted_check_ids(data_dir) == {*published.statuses}

    play(tmp_path, first)
    play(tmp_path, second)


def test_saved_check_without_a_mark_is_embedded_if_it_has_a_default_id(tmp_path):
    async def story(local, published, data_dir):
        for check_id in "service:web", "service:web:2", "service:web:x", "service:webs", "named":
            ((name, saved),) = check_plan(check_id, standalone(check_id)).items()
            content = {key: value for key, value in json.loads(saved).items() if key != EMBEDDED}
            data_dir.commit({name: json.dumps(content).encode()})
        embedded = {check.id for check in load_persisted(data_dir).checks if check.is_embedded}
        assert embedded == {"service:web", "service:web:2"}

    play(tmp_path, story)


@pytest.mark.parametrize(("status", "initial"), [("passing", "critical"), ("critical", "passing")])
def test_renumbered_check_keeps_its_status(tmp_path, status, initial):
    probe = {"TCP": "127.0.0.1:1", "Interval": "1h"}

    async def story(local, published, data_dir):
        await local.register_service(web(TTL, probe | {"Status": status}))
        # An existing check keeps its status, whatever its definition says.
        await local.register_service(web(TTL, probe | {"Status": initial}))
        await local.register_service(web(probe | {"Status": initial}))
        assert published.statuses == {"service:web": HealthStatus(status)}

    play(tmp_path, story)


def test_check_with_an_explicit_id_is_not_renumbered(tmp_path):
    probe = {"TCP": "127.0.0.1:1", "Interval": "1h"}

    async def story(local, published, data_dir):
        await local.register_service(web(probe | {"CheckID": "named"}))
        await local.register_service(web(probe))
        assert {*published.statuses} == persisted_check_ids(data_dir) == {"named", "service:web"}

    play(tmp_path, story)


@pytest.mark.parametrize(
    ("replaces_embedded", "kept"), [(False, {"service:web:1", "service:web:2"}), (True, set())]
)
def test_configured_checks_are_removed_only_on_request(tmp_path, replaces_embedded, kept):
    probe = {"TCP": "127.0.0.1:1", "Interval": "1h"}

    async def story(local, published, data_dir):
        await local.reconfigure([web(probe, TTL)])
        await local.register_service(web(probe), replaces_embedded=replaces_embedded)
        assert {*published.statuses} == {"service:web"} | kept

    play(tmp_path, story)
