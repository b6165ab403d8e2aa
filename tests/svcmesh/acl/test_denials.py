"""Unenforced ACLs: requests are allowed, and missing permissions are recorded."""

import asyncio
from random import Random

import pytest

from svcmesh.acl import report_sync, reports
from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
)
from svcmesh.acl.denials import NAME_CHARS_MAX, NAMES_MAX, UTC_END, Denials, missing_rules
from svcmesh.acl.rules import parse_policy
from svcmesh.acl.server_sync import ServerSync
from svcmesh.config import load_config
from svcmesh.errors import DecodeError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcError
from tests.support.builders import new_acl_resolver, new_rpc_pool
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.net.rpc.wire import handler_of

WEB = RequiredAccess(Resource.SERVICE, AccessLevel.READ, "web")


def denials(*needs: RequiredAccess) -> Denials:
    found = Denials(lambda: 7.0)
    for need in needs:
        found.record("a", need)
    return found


def rules(found: Denials) -> list[str]:
    return [rule for rule, _ in missing_rules(found.by_token()["a"])]


def test_missing_rules_are_minimal_and_valid_in_a_policy() -> None:
    found = denials(
        WEB, WEB._replace(access=AccessLevel.WRITE),
        RequiredAccess(Resource.KEY, AccessLevel.READ, 'a "b"'),
        RequiredAccess(Resource.OPERATOR, AccessLevel.READ),
    )  # fmt: skip
    assert rules(found) == [
        'key "a \\"b\\"" { policy = "read" }',
        'operator = "read"',
        'service "web" { policy = "write" }',
    ]
    authorizer = Authorizer(parse_policy("\n".join(rules(found)), policy="p").rules)
    assert authorizer.allows(Resource.KEY, AccessLevel.READ, 'a "b"')


def test_many_names_are_merged_into_their_common_prefix() -> None:
    names = [f"app/{number}" for number in range(NAMES_MAX + 5)]
    found = denials(*(RequiredAccess(Resource.KEY, AccessLevel.READ, name) for name in names))
    assert rules(found) == ['key_prefix "app/" { policy = "read" }']
    # Names with other prefixes get their own rules instead of one rule for everything.
    for name in ("job", "app/new", "k1"):
        found.record("a", RequiredAccess(Resource.KEY, AccessLevel.READ, name))
    assert [rule.split(" {")[0] for rule in rules(found)] == [
        'key_prefix "app/"', 'key "job"', 'key "k1"',
    ]  # fmt: skip


def test_prefix_rule_absorbs_narrower_prefixes() -> None:
    found = denials()
    for prefix in ("app/web", "app/", "app/job"):
        found.merge_untrusted([["a", "key", "READ", 1, 1, 1, [[prefix, True]]]])
    assert rules(found) == ['key_prefix "app/" { policy = "read" }']


def test_already_covered_denial_does_not_change_the_version() -> None:
    names = [f"app/{number}" for number in range(NAMES_MAX + 5)]
    found = denials(*(RequiredAccess(Resource.KEY, AccessLevel.READ, name) for name in names))
    before = found.version
    for name in ("app/3", "app/new"):
        found.record("a", RequiredAccess(Resource.KEY, AccessLevel.READ, name))
    assert found.version == before
    found.record("a", RequiredAccess(Resource.KEY, AccessLevel.READ, "b"))
    assert found.version > before


def test_packed_denials_from_two_agents_are_merged() -> None:
    together = Denials(lambda: 0.0)
    for denied in (denials(WEB), denials(WEB, WEB._replace(name="db"))):
        together.merge_untrusted(denied.pack())
    found = missing_rules(together.by_token()["a"])
    assert [(stats.count, stats.since_utc) for _, stats in found] == [(1, 7.0), (2, 7.0)]


def test_report_from_an_earlier_release_is_accepted() -> None:
    found = Denials(lambda: 0.0)
    found.merge_untrusted([["a", "key", "READ", 1, 5, 3, [["x", False], ["y/", True]]]])
    assert rules(found) == ['key "x" { policy = "read" }', 'key_prefix "y/" { policy = "read" }']
    assert sum(stats.count for _, stats in missing_rules(found.by_token()["a"])) == 3


def test_permissions_granted_since_are_not_reported_as_missing() -> None:
    found = denials(
        WEB, WEB._replace(name="db"), RequiredAccess(Resource.KEY, AccessLevel.READ, "app/x")
    )
    found.merge_untrusted([["a", "key", "READ", 1, 1, 1, [["job/", True]]]])
    given = Authorizer(parse_policy('service "web" { policy = "read" } key_prefix "job/" '
                                '{ policy = "read" }', policy="p").rules)  # fmt: skip
    left = [rule.split(" {")[0] for rule, _ in missing_rules(found.by_token()["a"], given)]
    assert left == ['key "app/x"', 'service "db"']


def test_each_missing_rule_has_its_last_denial_time() -> None:
    now = 1.0
    found = Denials(lambda: now)
    found.record("a", WEB)
    found.record("a", WEB._replace(name="db"))
    now = 9.0
    found.record("a", WEB)
    assert [stats.last_utc for _, stats in missing_rules(found.by_token()["a"])] == [1.0, 9.0]


def test_memory_is_bounded_under_a_flood_of_names_and_tokens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.acl.denials.DENIALS_MAX", 3)
    found = Denials(lambda: 0.0)
    for number in range(1000):
        found.record(
            f"{number % 10}", RequiredAccess(Resource.KEY, AccessLevel.READ, f"{number}" * 1000)
        )
    assert list(found.by_token()) == ["7", "8", "9"]
    assert len(repr(found.pack())) < 3 * NAMES_MAX * (NAME_CHARS_MAX + 100)


async def test_stale_reports_are_evicted_to_make_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(report_sync, "REPORTS_MAX", 1)
    now = 0.0
    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: now)
    disk = GroupCommitter(DataDir(None))
    tokens = AgentTokenStore(load_config({"dev": True}, []).acl, disk)
    servers = ServerSync(new_rpc_pool(), tuple, tokens, node_name="s1", rng=Random(1))
    subject = reports.DenialReports(denials(), servers, disk, is_lenient=lambda: True)
    send_report = handler_of(subject.methods, reports.DenialReport.METHOD)
    await send_report(["n1", True, []], 1.0)
    with pytest.raises(RpcError):
        await send_report(["n2", True, []], 1.0)
    assert subject.reports().keys() == {"n1", "s1"}
    now = 3 * report_sync.ALIVE_S
    assert subject.reports().keys() == {"s1"}
    await send_report(["n2", True, []], 1.0)
    assert subject.reports().keys() == {"n2", "s1"}


@pytest.mark.parametrize(
    "packed",
    [
        None,
        [1],
        [["a", "cheese", "READ", 1, 1, 1, []]],
        [["a", "key", "READ", 1, float("inf"), 1, []]],
        [["a", "key", "READ", 1, 1, 1, ["name"]]],
    ],
)
def test_malformed_report_is_rejected(packed: object) -> None:
    with pytest.raises(DecodeError):
        Denials(lambda: 0.0).merge_untrusted(packed)


async def test_permissive_mode_allows_everything_except_acl_access() -> None:
    own = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
    is_lenient = True
    resolver = new_acl_resolver(
        own, Tokens({"a": "service:r:web"}), node_name="n1", is_lenient=lambda: is_lenient
    )
    for secret in ("a", "unknown"):
        authorizer = (await resolver.find(secret)).authorizer
        assert authorizer.allows(Resource.SERVICE, AccessLevel.READ, "web")
        assert authorizer.allows(Resource.KEY, AccessLevel.WRITE, "k")
        # Otherwise a client could create a management token that outlasts permissive mode.
        assert not authorizer.allows(Resource.ACL, AccessLevel.READ)
    assert resolver.denials.by_token().keys() == {"of-a", "unknown token"}
    for find, known in ((resolver.find, "a"), (resolver.find_accessor, "of-a")):
        assert (await find(known)).authorizer.allows(Resource.KEY, AccessLevel.WRITE, "k")
        for name in (known, "unknown"):
            assert (await find(name)).authorizer is (await find(name)).authorizer
    is_lenient = False
    assert not (await resolver.find("a")).authorizer.allows(Resource.KEY, AccessLevel.WRITE, "k")


async def test_cached_responses_are_invalidated_so_denials_are_recorded_again() -> None:
    own = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
    is_lenient, notifications = True, list[int]()
    resolver = new_acl_resolver(
        own, Tokens({"anonymous": ""}), node_name="n1", is_lenient=lambda: is_lenient
    )
    resolver.listen(lambda: notifications.append(1))
    await resolver.refresh()
    # This is the cache key for responses.
    before = (await resolver.find("")).authorizer.readable(Resource.SERVICE)
    resolver.invalidate_cached_responses()
    assert (await resolver.find("")).authorizer.readable(Resource.SERVICE) != before
    is_lenient = False
    await resolver.refresh()
    notifications.clear()
    resolver.invalidate_cached_responses()
    assert not notifications
    resolver.hide_by_default(WEB, "a DNS query")
    resolver.invalidate_cached_responses()
    assert notifications


def key(name: str) -> RequiredAccess:
    return RequiredAccess(Resource.KEY, AccessLevel.READ, name)


def test_denied_prefix_is_not_covered_by_a_rule_for_the_same_name() -> None:
    found = denials(key("app"), RequiredPrefixAccess(*key("app")), key("app"))
    assert rules(found) == ['key_prefix "app" { policy = "read" }']
    exact = Authorizer(parse_policy('key "app" { policy = "read" }').rules)
    ((_, stats),) = missing_rules(found.by_token()["a"], exact)
    assert stats.count == 3


def test_denied_name_does_not_cover_longer_names() -> None:
    assert len(rules(denials(key("app/1"), key("app"), key("app/2")))) == 3


def test_names_without_a_common_prefix_are_bounded_too() -> None:
    names = [key(chr(ord("A") + number)) for number in range(NAMES_MAX + 1)]
    assert len(rules(denials(*names[:-1]))) == NAMES_MAX
    assert rules(denials(*names)) == ['key_prefix "" { policy = "read" }']


@pytest.mark.parametrize(("excess", "kind"), [(0, "key"), (1, "key_prefix")])
def test_long_name_is_recorded_as_a_prefix(excess: int, kind: str) -> None:
    name = "x" * NAME_CHARS_MAX
    assert rules(denials(key(name + "x" * excess))) == [f'{kind} "{name}" {{ policy = "read" }}']


def test_merged_denials_span_the_times_of_all_reports() -> None:
    found = denials()
    for since, last in ((5, 6), (0, 9), (7, 7)):
        found.merge_untrusted([["a", "key", "READ", since, last, 1, [["k", False]]]])
    ((_, stats),) = missing_rules(found.by_token()["a"])
    assert (stats.since_utc, stats.last_utc, stats.count) == (0, 9, 3)


@pytest.mark.parametrize("times", [(-1, 1), (2, 1), (1, UTC_END)])
def test_report_with_implausible_times_is_rejected(times: tuple[int, int]) -> None:
    with pytest.raises(DecodeError):
        denials().merge_untrusted([["a", "key", "READ", *times, 1, []]])


def test_only_the_largest_group_of_names_is_merged_into_a_prefix() -> None:
    found = denials(key("job"), *(key(f"app/{number}") for number in range(NAMES_MAX)))
    assert [rule.split(" {")[0] for rule in rules(found)] == ['key_prefix "app/"', 'key "job"']


def test_missing_rule_has_the_highest_denied_access_in_any_order() -> None:
    found = denials(WEB._replace(access=AccessLevel.WRITE), WEB)
    assert rules(found) == ['service "web" { policy = "write" }']
