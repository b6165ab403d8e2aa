"""xDS subscriptions count as lookups."""

from asyncio import sleep

from dnsserver.names import ServiceName
from dnsserver.wire.records import NOERROR, NXDOMAIN
from svcmesh.integrations.xds.endpoints import ServiceEndpoints, Subscription
from tests.support.builders import new_instances
from tests.support.virtual import run
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.diagnostics.lookups.cluster import register


def test_subscription_counts_at_its_start_then_once_a_minute_or_more_often_if_empty() -> None:
    def first(_: Subscription) -> None: ...

    def second(_: Subscription) -> None: ...

    async def scenario() -> None:
        agent, counted, db = FakeAgent(), list[object](), ServiceName("db", None, None)
        register(agent, "db")
        instances = new_instances(agent.config, agent.view, None, agent.readiness, agent.queries)
        subject = ServiceEndpoints(
            agent.config, agent.view, instances, lambda *lookup: counted.append(lookup)
        )
        followed = subject.follow("db", first, client="10.7.0.1")
        assert followed is not None
        await sleep(1)
        subject.follow("db", second, client="10.7.0.2")
        assert counted == [(db, NOERROR, "10.7.0.1"), (db, NOERROR, "10.7.0.2")]
        counted.clear()
        subject.unsubscribe(followed, first)
        await sleep(130)
        assert counted == [(db, NOERROR, "10.7.0.2")] * 2
        register(agent, "db", status="critical")
        await sleep(30)
        assert counted[2:] == [(db, NXDOMAIN, "10.7.0.2")] * 3
        await subject.close()

    run(scenario())
