"""Events, queries, tags, keys and coordinates between the gossip library and real Serf agents."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest

from gossip import (
    Address,
    Event,
    Gossip,
    GossipConfig,
    Incarnation,
    KeyOperation,
    Keyring,
    MemberName,
    QueryOptions,
    QueryReceived,
    UserEventReceived,
)
from tests.interop.processes import PATIENCE_S, Serf, killed_on_exit, require_program

pytestmark = pytest.mark.interop

OLD, NEW = b"o" * 32, b"n" * 32


def key_text(key: bytes) -> str:
    return base64.b64encode(key).decode()


class Pool:
    """A pool with one library member, named `us`, and one Serf agent, named `them`."""

    gossip: Gossip

    def __init__(self, serf: Serf) -> None:
        self.serf = serf
        self.events: list[Event] = []
        self.answer: bytes | None = None

    def handle_event(self, event: Event) -> None:
        self.events.append(event)
        if isinstance(event, QueryReceived) and self.answer is not None:
            self.gossip.respond(event.query, self.answer)

    async def command(self, *arguments: str) -> str:
        return await asyncio.to_thread(self.serf.command, *arguments)


async def until(condition: Callable[[], object], what: str) -> None:
    async def holds() -> bool:
        return bool(condition())

    await until_done(holds, what)


async def until_in_thread(condition: Callable[[], object], what: str) -> None:
    """Like `until`, but run `condition` in a thread so that it does not block the local member."""

    async def holds() -> bool:
        return bool(await asyncio.to_thread(condition))

    await until_done(holds, what)


async def until_done(attempt: Callable[[], Awaitable[bool]], what: str) -> None:
    """Retry `attempt` until it returns True, since gossip responses can be late or lost."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            while not await attempt():  # noqa: ASYNC110 - what is awaited has no event of its own
                await asyncio.sleep(0.05)
    except TimeoutError:
        pytest.fail(f"not within {PATIENCE_S:.0f} s: {what}")


@asynccontextmanager
async def pool(
    number: int, folder: Path, *serf_flags: str, key: bytes | None = None
) -> AsyncIterator[Pool]:
    """Run a two-member pool. Pools with different values of `number` can run concurrently."""
    require_program("serf")
    local_host, serf_host = f"127.0.{60 + number}.1", f"127.0.{60 + number}.2"
    flags = [*serf_flags, "-tag=role=serf"]
    if key is not None:
        flags.append(f"-encrypt={key_text(key)}")
    serf = Serf("them", serf_host, folder, *flags)
    with killed_on_exit(serf):
        await asyncio.to_thread(serf.wait_until_up)
        both = Pool(serf)
        both.gossip = await Gossip.create(
            GossipConfig(),
            name=MemberName("us"),
            bind=Address(local_host, 8301),
            tags={"role": "ours"},
            incarnation=Incarnation(1),
            keyring=None if key is None else Keyring([key]),
            on_event=both.handle_event,
        )
        try:
            result = await both.gossip.join([f"{serf_host}:8301"])
            assert result.contacted == 1, result.errors
            await until_in_thread(lambda: len(serf.statuses()) == 2, "serf knows us")
            yield both
        finally:
            await both.gossip.close()


def test_user_events_both_ways(tmp_path: Path) -> None:
    heard = tmp_path / "heard"
    handler = f"-event-handler=user:deploy=cat >> '{heard}'; echo >> '{heard}'"

    async def scenario() -> None:
        async with pool(1, tmp_path, handler) as both:
            await both.command("event", "-coalesce=false", "restart", "from them")
            await until(
                lambda: any(
                    isinstance(event, UserEventReceived)
                    and (event.name, event.payload) == ("restart", b"from them")
                    for event in both.events
                ),
                "Serf's event is received",
            )
            both.gossip.user_event("deploy", b"from us")
            await until(
                lambda: heard.exists() and "from us" in heard.read_text(),
                "our event runs their handler",
            )

    asyncio.run(scenario())


def test_queries_both_ways(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(2, tmp_path, "-event-handler=query:load=echo 0.7") as both:
            both.answer = b"0.2"
            options = QueryOptions(wants_acks=True, tags={"role": "^serf$"}, relay_factor=1)

            async def serf_responds() -> bool:
                call = both.gossip.query("load", options=options)
                answers = {answer.member: answer.payload async for answer in call}
                return answers == {"them": b"0.7\n"} and call.acked == ["them"]

            async def library_responds() -> bool:
                printed = await both.command("query", "-format=json", "-timeout=3s", "load")
                told = json.loads(printed)
                return sorted(told["Acks"]) == ["them", "us"] and told["Responses"] == {
                    "us": "0.2",
                    "them": "0.7\n",
                }

            async def filtered() -> bool:
                printed = await both.command(
                    "query", "-format=json", "-timeout=2s", "-tag=role=our.*", "load"
                )
                return bool(json.loads(printed)["Acks"] == ["us"])

            await until_done(serf_responds, "Serf responds")
            await until_done(library_responds, "the library responds")
            await until_done(filtered, "the tag filter applies")

    asyncio.run(scenario())


def test_reachability_is_confirmed(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(3, tmp_path) as both:

            async def is_confirmed() -> bool:
                printed = await both.command("reachability")
                return "Successfully contacted all live nodes" in printed

            await until_done(is_confirmed, "all are reached")

    asyncio.run(scenario())


def test_tags_change_on_both_sides(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(4, tmp_path) as both:
            await both.command("tags", "-set", "zone=eu")
            await until(
                lambda: (
                    both.gossip.member(MemberName("them")).tags == {"role": "serf", "zone": "eu"}
                ),
                "their new tag is seen here",
            )
            both.gossip.set_tags({"role": "ours", "zone": "us"})

            def tags_seen_by_serf() -> dict[str, str]:
                members = json.loads(both.serf.command("members", "-format=json"))["members"]
                return next(member["tags"] for member in members if member["name"] == "us")

            await until_in_thread(
                lambda: tags_seen_by_serf() == {"role": "ours", "zone": "us"},
                "our tag is seen there",
            )

    asyncio.run(scenario())


def test_a_key_is_rotated_by_either_side(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(5, tmp_path, key=OLD) as both:

            async def by_library(operation: KeyOperation, key: bytes) -> bool:
                return (await both.gossip.change_keys(operation, key)).is_complete

            async def by_serf(*arguments: str, says: str) -> bool:
                return says in await both.command("keys", *arguments)

            async def is_known_to_both() -> bool:
                listed = await both.command("keys", "-list")
                return key_text(NEW) in listed and key_text(OLD) not in listed and "[2/2]" in listed

            async def is_listed() -> bool:
                report = await both.gossip.change_keys(KeyOperation.LIST)
                return report.keys == {key_text(OLD): 2}

            for operation, key in (
                (KeyOperation.INSTALL, NEW),
                (KeyOperation.USE, NEW),
                (KeyOperation.REMOVE, OLD),
            ):
                await until_done(partial(by_library, operation, key), f"{operation} by us")
            await until_done(is_known_to_both, "both have the new key")
            # Rotate back to the old key through Serf.
            for flag, key in (("-install", OLD), ("-use", OLD), ("-remove", NEW)):
                await until_done(partial(by_serf, flag, key_text(key), says="Success"), flag)
            await until_done(is_listed, "both have the old key")
            await until_done(
                partial(by_serf, "-remove", key_text(OLD), says="primary key cannot be removed"),
                "rejection",
            )

    asyncio.run(scenario())


def test_round_trips_are_estimated_on_both_sides(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(6, tmp_path) as both:
            await until(
                lambda: both.gossip.cached_coordinate(MemberName("them")),
                "Serf's coordinate is known",
            )
            await until_in_thread(
                lambda: "rtt:" in both.serf.command("rtt", "us"), "Serf has a coordinate"
            )

    asyncio.run(scenario())


def test_force_leave_removes_a_killed_serf_agent(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with pool(7, tmp_path) as both:
            other = Serf("third", "127.0.67.3", tmp_path)
            with killed_on_exit(other):
                await asyncio.to_thread(other.wait_until_up)
                await both.command("join", "127.0.67.3:8301")
                await until(lambda: len(both.gossip.members()) == 3, "three members")
                other.kill()
                third = MemberName("third")
                await until_in_thread(
                    lambda: both.serf.statuses().get("third") == "failed",
                    "it has failed",
                )
                both.gossip.force_leave(third)
                await until_in_thread(
                    lambda: both.serf.statuses().get("third") == "left", "it has left"
                )

                async def is_pruned() -> bool:
                    # Serf ignores an intent whose Lamport time it already has from a push/pull.
                    both.gossip.force_leave(third, prune=True)
                    return set(await asyncio.to_thread(both.serf.statuses)) == {"us", "them"}

                await until_done(is_pruned, "Serf has pruned the member")

    asyncio.run(scenario())
