import asyncio
from functools import partial

import pytest

from svcmesh.net.http.singleflight import RETAINED_MAX, SingleFlight


class Maker:
    def __init__(self) -> None:
        self.shared, self.made = SingleFlight[int](), 0
        self.failure: Exception | None = None

    async def get(self, key: str = "", source: object = None) -> int:
        return await self.shared.get(key, source, self._make)

    async def _make(self) -> int:
        self.made += 1
        await asyncio.sleep(0)
        if self.failure is not None:
            raise self.failure
        return self.made


async def test_result_is_shared_per_key_until_the_source_changes() -> None:
    maker = Maker()
    assert set(await asyncio.gather(*(maker.get("a") for _ in range(5)))) == {1}
    assert await maker.get("b") == 2
    assert await maker.get("a") == 1
    assert await maker.get("a", "other") == 3


async def test_failure_is_raised_and_not_retained() -> None:
    maker = Maker()
    maker.failure = LookupError("no")
    with pytest.raises(LookupError):
        await maker.get()
    maker.failure = None
    assert await maker.get() == 2


async def test_canceled_caller_does_not_cancel_the_others() -> None:
    maker = Maker()
    first = asyncio.create_task(maker.get())
    await asyncio.sleep(0)
    second = asyncio.create_task(maker.get())
    first.cancel()
    assert await second == 1


async def test_only_the_latest_results_are_retained() -> None:
    shared, made = SingleFlight[int](), list[int]()

    async def make(number: int) -> int:
        made.append(number)
        return number

    for number in (*range(RETAINED_MAX + 1), 1, RETAINED_MAX, 0):
        assert await shared.get(number, None, partial(make, number)) == number
    assert made == [*range(RETAINED_MAX + 1), 0]
