"""The endpoints that xDS clients receive for a name."""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any, ClassVar
from unittest.mock import AsyncMock

import pytest

from dnsserver.directory.directory import RemoteLookupFailure
from dnsserver.directory.instances import NodeAnswer, ServiceAnswer
from dnsserver.directory.pool import ServicePool
from svcmesh.acl.authorizer import (
    EVERYTHING,
    AccessLevel,
    Authorizer,
    RequiredAccess,
    Resource,
    Rule,
)
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    Kind,
    MeshServiceRecord,
    ServiceRecord,
)
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.integrations.xds.calls import CallError
from svcmesh.integrations.xds.endpoints import PAUSE_SHARE, Subscription
from svcmesh.integrations.xds.grpc_mesh import is_mesh_resource
from svcmesh.integrations.xds.messages import endpoint, locality
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.execution import QuerySource
from svcmesh.queries.failover import Requester
from svcmesh.queries.result_cache import QueryUnavailableError
from svcmesh.services.definitions.services import parse_service_definition
from tests.support.patience import until
from tests.support.virtual import run
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.dns.views import put, view_with_web
from tests.svcmesh.integrations.xds.assignments import assignment
from tests.svcmesh.integrations.xds.service_endpoints import WEB, following

WARNING = endpoint("10.0.0.1", 80, 2)

Change = Callable[[CatalogView], None]


def told(
    name: str, expected: bytes | None, *, change: Change = lambda _: None, **more: Any
) -> bool:
    """Return True if the first update for `name` is `expected`; None expects an invalid name."""

    async def scenario() -> bool:
        view, where = view_with_web(), locality(more.pop("where", "DC1"))
        subject = following(view, **more)
        news: asyncio.Queue[bytes] = asyncio.Queue()

        def tell(followed: Subscription) -> None:
            news.put_nowait(followed.packed)

        change(view)
        is_known = subject.follow(name, tell) is not None
        try:
            if expected is None:
                return not is_known
            async with asyncio.timeout(30):
                return await news.get() == assignment(name, where, [expected])
        finally:
            await subject.close()

    work: Coroutine[Any, Any, bool] = scenario()
    return asyncio.run(work)


def test_names_are_parsed_as_in_dns_and_may_be_short() -> None:
    assert WEB is not None
    for name in (
        "web",
        "WEB",
        "blue.web",
        "web:50051",
        "blue.web.service.consul:80",
        "web.service",
        "web.service.dc1.consul",
        "web.service.svcmesh",
    ):
        assert told(name, WEB), name
    assert told("green.web", b"")


def test_subscription_over_the_limit_raises(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.integrations.xds.endpoints.FOLLOWED_MAX", 0)
    with pytest.raises(CallError, match="together"):
        told("web", None)


@pytest.mark.parametrize(
    "name", ["a.node", "web:http", "grpc/server?address=0.0.0.0:80", "", "x" * 300]
)
def test_non_service_names_are_rejected(name: str) -> None:
    assert told(name, None)


@pytest.mark.parametrize(
    ("status", "expected"), [(HealthStatus.WARNING, WARNING), (HealthStatus.CRITICAL, b"")]
)
def test_health_decides_as_in_dns(status: HealthStatus, expected: bytes) -> None:
    def change(view: CatalogView) -> None:
        put(view, Kind.CHECK, "c", CheckRecord(id="c", name="c", status=status))

    assert told("web", expected, change=change)


@pytest.mark.parametrize(
    ("address", "port"),
    [("::ffff:10.0.0.1", 80), ("fe80::1%eth7", 80), ("db.local", 80), ("10.0.0.1:80", 80),
     ("10.0.0.2", 0), ("10.0.0.2", 70000)],
)  # fmt: skip
def test_invalid_instance_is_skipped(address: str, port: int) -> None:
    odd = ServiceRecord("odd", "web", address=address, port=port)
    assert told("web", WEB, change=lambda view: put(view, Kind.SERVICE, "odd", odd))


async def test_skipped_host_name_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    view = view_with_web()
    subject = following(view)
    news: asyncio.Queue[Subscription] = asyncio.Queue()
    subject.follow("web", news.put_nowait)
    async with asyncio.timeout(30):
        await news.get()
        put(view, Kind.SERVICE, "w2", ServiceRecord("w2", "web", address="db.local", port=1))
        await until(lambda: "w2 at db.local" in caplog.text)
    await subject.close()


def test_endpoints_are_withheld_until_the_catalog_is_in_sync() -> None:
    async def scenario() -> float:
        readiness, clock = Readiness(Sync.SYNCING), asyncio.get_running_loop().time
        subject = following(readiness=readiness)
        news: asyncio.Queue[Subscription] = asyncio.Queue()
        subject.follow("web", news.put_nowait)
        await asyncio.sleep(1.5)
        assert news.empty()
        readiness.change(Sync.COMPLETE)
        whole_at = clock()
        await news.get()
        await subject.close()
        return clock() - whole_at

    assert run(scenario()) < 0.1


@pytest.mark.parametrize(
    ("rights", "expected"),
    [(EVERYTHING, WEB), (Authorizer((Rule(Resource.NODE, "", True, AccessLevel.READ),)), b"")],
)
def test_instances_are_filtered_by_the_default_token(rights: Authorizer, expected: bytes) -> None:
    hidden: list[RequiredAccess] = []
    resolver = SimpleNamespace(
        default_authorizer=rights,
        listen=lambda _: None,
        hide_by_default=lambda need, _: hidden.append(need),
    )
    assert told("web", expected, resolver=resolver)
    # The missing permission is recorded.
    assert [need.name for need in hidden] == ([] if expected else ["web"])


def test_unreachable_remote_datacenter_is_retried_not_reported_as_empty() -> None:
    node = NodeAnswer("b", "10.2.0.1", {})
    # Clients reject all endpoints if one is duplicated.
    there = [ServiceAnswer(node, "db", "", 5432, weight, ()) for weight in (1, 5)]

    class Others:
        answers: ClassVar = [RemoteLookupFailure.UNREACHABLE, ServicePool.of(there, Random(1))]

        def service(self, *asked: str | None) -> Any:
            assert asked == ("dc2", "db", None, "", None)
            return self.answers.pop(0)

    expected = endpoint("10.2.0.1", 5432, 5)
    assert told("db.service.dc2", expected, others=Others(), where="dc2")


def test_change_after_an_idle_period_is_published_without_a_pause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    publishing_s = 0.1
    worked_s = count(step=publishing_s)
    monkeypatch.setattr("svcmesh.integrations.xds.endpoints.thread_time", lambda: next(worked_s))

    async def scene() -> float:
        clock = asyncio.get_running_loop().time
        view = view_with_web()
        subject = following(view)
        news: asyncio.Queue[Subscription] = asyncio.Queue()
        subject.follow("web", news.put_nowait)
        await news.get()
        await asyncio.sleep(PAUSE_SHARE * publishing_s)
        changed_at = clock()
        put(view, Kind.SERVICE, "w2", ServiceRecord("w2", "web", address="10.0.0.9", port=1))
        await news.get()
        await subject.close()
        return clock() - changed_at

    assert asyncio.run(scene()) < PAUSE_SHARE * publishing_s


def test_change_that_arrives_in_parts_is_published_whole(monkeypatch) -> None:
    monkeypatch.setattr("svcmesh.integrations.xds.endpoints.thread_time", lambda: 0.0)

    async def scene() -> None:
        agent, updates = FakeAgent(), list[bytes]()

        async def register(port: int) -> None:
            body = {"Name": "db", "ID": f"db{port}", "Port": port}
            await agent.local.register_service(
                parse_service_definition(body, where="", strict=True)
            )
            await asyncio.sleep(0.005)

        await register(1)
        subject = following(agent.view)
        subject.follow("db", lambda followed: updates.append(followed.packed))
        await asyncio.sleep(0.001)
        assert len(updates) == 1, "the first response does not wait"
        await asyncio.sleep(1)
        await agent.local.deregister_service("db1")
        await asyncio.sleep(0.005)
        await register(2)
        await register(3)
        await asyncio.sleep(1)
        for service_id in ("db2", "db3"):
            await agent.local.deregister_service(service_id)
        await asyncio.sleep(0.021)
        assert updates == [
            assignment("db", locality("dc1"), [endpoint("127.0.0.9", port, 1) for port in ports])
            for ports in ([1], [2, 3], [])
        ]
        await subject.close()

    run(scene())


def test_prepared_query_is_executed_only_after_a_change() -> None:
    async def scene() -> None:
        agent, told, executed = FakeAgent(), list[bytes](), list[str]()
        execute = agent.queries.execute

        async def counted(name: str, *args: Any, **more: Any) -> Any:
            executed.append(name)
            return await execute(name, *args, **more)

        agent.queries.execute = counted
        subject = following(agent.view, queries=agent.queries)
        subject.follow("near.query", lambda it: told.append(it.packed))
        await asyncio.sleep(60)
        await agent.queries.create({"Name": "near", "Service": {"Service": "db"}})
        for port in 1, 2:
            await asyncio.sleep(60)
            agent.put_own(MeshServiceRecord(f"p{port}", "p", port=port, stands_for="db"))
        await asyncio.sleep(60)
        assert executed == ["near"] * 4
        own = locality("dc1")
        found = [endpoint("127.0.0.9", port, 1) for port in (1, 2)]
        assert told == [assignment("near.query", own, found[:count]) for count in range(3)]
        await subject.close()

    run(scene())


def test_query_with_a_datacenter_is_executed_remotely() -> None:
    async def scene() -> None:
        there, told = FakeAgent(), asyncio.Queue[bytes]()
        await there.queries.create({"Name": "near", "Service": {"Service": "db"}})
        there.put_own(ServiceRecord("db", "db", port=5432))
        there.put_own(MeshServiceRecord("p", "p", port=21000, stands_for="db"))

        async def named(datacenter: str, name: str, *, client: str, is_connect: bool) -> Any:
            assert datacenter == "dc2"
            source = QuerySource(address=client)
            return await there.queries.execute(name, source, is_connect=is_connect)

        here = FakeAgent()
        await here.queries.create({"Name": "near", "Service": {"Service": "other"}})
        here.queries.failover = SimpleNamespace(execute_named=named)
        subject = following(here.view, queries=here.queries)
        for name, found in (
            ("near.query.dc2", [endpoint("127.0.0.9", 21000, 1)]),
            ("none.query.dc2", []),
        ):
            subject.follow(name, lambda it: told.put_nowait(it.packed))
            assert await told.get() == assignment(name, locality("dc2"), found)
        await subject.close()

    run(scene())


def test_remote_lookups_use_the_sidecar_token() -> None:
    async def scene() -> None:
        asked = list[str | None]()

        class Others:
            def service(
                self, _: str, __: str, ___: str | None, token: str, permissions: object
            ) -> Any:
                assert permissions is not None
                asked.append(token)
                return RemoteLookupFailure.UNREACHABLE

        async def failover(*_: object, requester: Requester, **__: object) -> None:
            asked.append(requester.token or TOKEN.get())
            raise QueryUnavailableError

        agent = agent_with_acls(Tokens({"of-web": "service:r:*"}))
        agent.queries.failover = SimpleNamespace(execute=failover)
        elsewhere = {"Service": "db", "Failover": {"Datacenters": ["dc2"]}}
        await agent.queries.create({"Name": "far", "Service": elsewhere})
        subject = following(
            agent.view, resolver=agent.acl_resolver, queries=agent.queries, others=Others()
        )
        for name in "db.connect.dc2", "far.query":
            subject.follow(name, lambda _: None, "of-web")
        subject.follow("db.connect.dc2", lambda _: None, "deleted")
        await asyncio.sleep(0.1)
        assert asked == ["of-web", "of-web"]
        await subject.close()

    run(scene())


async def test_instances_are_filtered_by_the_current_permissions_of_the_client_token(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.integrations.xds.endpoints.TOKEN_S", 0.01)
    authorizer = Authorizer(())

    async def find(token: str) -> ResolvedToken:
        assert token == "of-api"
        return ResolvedToken("api", authorizer)

    resolver: Any = SimpleNamespace(
        default_authorizer=EVERYTHING, listen=lambda _: None, find=find, hide_from_token=AsyncMock()
    )
    subject = following(resolver=resolver)
    news: asyncio.Queue[bytes] = asyncio.Queue()
    subject.follow("web", lambda it: news.put_nowait(it.packed), "of-api")
    try:
        async with asyncio.timeout(30):
            assert await news.get() == assignment("web", locality("DC1"), [])
            # A policy may be changed at any time.
            authorizer = EVERYTHING
            assert await news.get() == assignment("web", locality("DC1"), [WEB])
    finally:
        await subject.close()


def test_mesh_target_with_a_port_is_still_a_mesh_target():
    assert (is_mesh_resource("db.connect:50051"), is_mesh_resource("db:50051")) == (True, False)


def test_short_name_with_a_dot_prefers_a_service_of_that_name_to_a_tag():
    async def scenario():
        view = view_with_web()
        subject = following(view)
        short, full = (subject.follow(one, id) for one in ("blue.web", "blue.web.service"))
        dotted = ServiceRecord("dotted", "Blue.web", port=99)
        for record, expected in (None, WEB), (dotted, endpoint("10.0.0.1", 99, 1)), (None, WEB):
            put(view, Kind.SERVICE, "dotted", record)
            await asyncio.sleep(10)
            assert short.packed == assignment(short.name, locality("DC1"), [expected])
            assert full.packed == assignment(full.name, locality("DC1"), [WEB])
        await subject.close()

    run(scenario())
