"""Coalescing of repeated triggers into one call."""

import asyncio

from svcmesh.lib.loop.coalesced import Coalesced


def test_burst_of_triggers_runs_the_work_once() -> None:
    async def main() -> None:
        done = asyncio.Event()
        calls: list[int] = []

        def work() -> None:
            calls.append(1)
            done.set()

        coalesced = Coalesced(work, delay_s=0.0)
        for turn in (1, 2):
            done.clear()
            coalesced.schedule()
            coalesced.schedule()
            await done.wait()
            assert len(calls) == turn
        coalesced.schedule()
        coalesced.close()
        coalesced.schedule()
        await asyncio.sleep(0.01)
        assert len(calls) == 2

    asyncio.run(main())
