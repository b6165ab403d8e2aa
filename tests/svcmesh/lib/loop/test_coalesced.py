"""Coalescing of repeated triggers into one call."""

import asyncio

from svcmesh.lib.loop.coalesced import Coalesced


def test_changes_that_come_together_are_looked_at_once() -> None:
    async def main() -> None:
        done = asyncio.Event()
        looks: list[int] = []

        def look() -> None:
            looks.append(1)
            done.set()

        looking = Coalesced(look, delay_s=0.0)
        for turn in (1, 2):
            done.clear()
            looking.soon()
            looking.soon()
            await done.wait()
            assert len(looks) == turn
        looking.soon()
        looking.close()
        looking.soon()
        await asyncio.sleep(0.01)
        assert len(looks) == 2

    asyncio.run(main())
