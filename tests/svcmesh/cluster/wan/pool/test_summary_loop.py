"""The peers, timer and replies of service summary replication."""

import asyncio
from dataclasses import replace
from random import Random
from unittest.mock import Mock, patch

import pytest

from gossip import MemberStatus
from svcmesh.cluster.wan.pool import summary_loop
from svcmesh.cluster.wan.summaries.codec import Changes, Hello, decode_untrusted, encode
from svcmesh.cluster.wan.summaries.machine import Peer
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    LEFT,
    server,
)
from tests.svcmesh.cluster.wan.summaries.servers import Counts, changes_message

REMOTE = server("x.dc2", dc="dc2")


class Server:
    """The publisher of dc1."""

    def __init__(self, *members, excluded=()):
        self.counts, self.view, self.sent = Counts(web=1), Mock(), []
        with patch.multiple(
            summary_loop, ServiceCounts=lambda _: self.counts, Random=lambda: Random(1)
        ):
            self.runtime = summary_loop.SummaryRuntime(
                Peer("me.dc1", "dc1", "a"), self.view, is_ready=lambda: True, send=self._send
            )
        self.runtime.set_members(members, excluded)

    def _send(self, to, payload, _by_stream):
        self.sent.append((to, type(decode_untrusted(payload)[1])))


@in_virtual_time
async def test_summary_goes_only_to_live_svcmesh_servers_that_hold_their_datacenters_name():
    others = server("failed", FAILED), server("consul", svcmesh=None), server("rival")
    publisher = Server(REMOTE, *others, excluded={"rival"})
    publisher.runtime.receive(encode(Hello(1), "rival"))
    await asyncio.sleep(2)
    assert publisher.sent == [("x.dc2", Changes), ("x.dc2", Hello), ("x.dc2", Hello)]


@in_virtual_time
async def test_summary_goes_to_a_leaving_server_because_it_can_return_without_an_event():
    publisher = Server(replace(REMOTE, status=MemberStatus.LEAVING))
    await asyncio.sleep(2)
    assert ("x.dc2", Changes) in publisher.sent


@in_virtual_time
async def test_catalog_change_is_published_without_waiting_for_the_next_round():
    publisher = Server(REMOTE)
    await asyncio.sleep(1.5)
    publisher.counts.set("web", 2)
    publisher.view.listen.call_args.args[0]((), ())
    await asyncio.sleep(0.1)
    assert publisher.sent[-1] == ("x.dc2", Changes)


@in_virtual_time
@pytest.mark.parametrize(("status", "services"), [(FAILED, ["db"]), (LEFT, [])])
async def test_summary_is_kept_until_the_datacenters_servers_have_left(status, services):
    runtime = Server(REMOTE).runtime
    runtime.receive(encode(changes_message(0, 1, "db"), "x.dc2"))
    runtime.set_members([replace(REMOTE, status=status)], ())
    assert [one.name for one in await runtime.services(["dc2"])] == services


@in_virtual_time
@pytest.mark.parametrize("by_stream", [False, True])
async def test_only_replies_return_on_the_senders_connection(by_stream):
    publisher, replies = Server(REMOTE, server("b.dc1")), []
    first_page = changes_message(0, 1, "db", latest=2, pass_on=True)
    publisher.runtime.receive(encode(first_page, "x.dc2"), replies.append if by_stream else None)
    assert [to for to, _ in publisher.sent] == (["b.dc1"] if by_stream else ["b.dc1", "x.dc2"])
    assert len(replies) == by_stream
