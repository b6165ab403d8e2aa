"""Streams of the agent's log."""

import asyncio
import json
import logging
from collections.abc import Iterator

import hpack
import pytest

from svcmesh.config import load_config
from svcmesh.telemetry.log_sinks import AsyncLogSink, StandardOutput
from svcmesh.telemetry.log_streams import LINES_MAX, LogStream, LogStreams
from svcmesh.telemetry.logs import set_log_level, set_up_logging

logger = logging.getLogger("agent.test")


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = [*root.handlers], root.level
    yield
    root.handlers, root.level = handlers, level


def never() -> None:
    raise AssertionError("unexpected overflow")


async def test_lines_are_streamed_as_they_are_logged() -> None:
    stream = LogStreams().open("info", as_json=False, on_overflow=never)
    logger.info("first")
    logger.debug("not this")
    logger.warning("second")
    first, second = await stream.lines()
    assert first.endswith(" [INFO]  agent.test: first")
    assert first[:2] == "20"
    assert second.endswith(" [WARN]  agent.test: second")
    asyncio.get_running_loop().call_later(0.01, logger.info, "third")
    (third,) = await stream.lines()
    assert third.endswith("third")
    stream.close()
    logger.info("after the end")


async def test_json_stream_uses_consul_field_names() -> None:
    stream = LogStreams().open("INFO", as_json=True, on_overflow=never)
    logger.error("it is %s", "broken")
    (line,) = await stream.lines()
    value = json.loads(line)
    assert value.pop("@timestamp").endswith("Z")
    assert value == {
        "@level": "error",
        "@message": "it is broken",
        "@module": "agent.test",
    }
    stream.close()


def test_stream_can_be_more_verbose_than_the_agent_log(capfd: pytest.CaptureFixture[str]) -> None:
    async def scenario() -> None:
        console = AsyncLogSink(StandardOutput())
        set_up_logging(load_config({"dev": True, "log-level": "warn"}, []), console)
        logs = LogStreams()
        debug = logs.open("debug", as_json=False, on_overflow=never)
        info = logs.open("info", as_json=False, on_overflow=never)
        logger.debug("in detail")
        assert len(await debug.lines()) == 1
        debug.close()
        assert logger.isEnabledFor(logging.INFO)
        assert not logger.isEnabledFor(logging.DEBUG)
        logs.set_own_level("error")
        assert logger.isEnabledFor(logging.INFO)
        logs.set_own_level("warn")
        info.close()
        info.close()
        assert not logger.isEnabledFor(logging.INFO)
        assert logger.isEnabledFor(logging.WARNING)

    asyncio.run(scenario())
    assert capfd.readouterr().out == ""


@pytest.mark.parametrize("reloaded_level", [None, "info", "trace"])
@pytest.mark.parametrize("own_level", ["info", "debug", "trace"])
async def test_stream_has_the_warnings_of_libraries_but_no_http2_header(own_level, reloaded_level):
    logging.getLogger("hpack").setLevel(logging.NOTSET)
    set_log_level(own_level)
    streams = LogStreams()
    stream = streams.open("trace", as_json=False, on_overflow=never)
    if reloaded_level:
        streams.set_own_level(reloaded_level)
    hpack.Decoder().decode(hpack.Encoder().encode([("x-consul-token", "secret")]))
    logging.getLogger("asyncio").warning("a library's warning")
    logger.debug("the agent's own line")
    lines = await stream.lines()
    stream.close()
    assert [line.split(": ")[-1] for line in lines] == [
        "a library's warning",
        "the agent's own line",
    ]


async def test_slow_reader_overflows_without_blocking_the_logger() -> None:
    overflows: list[int] = []
    stream = LogStreams().open("info", as_json=False, on_overflow=lambda: overflows.append(1))
    for number in range(LINES_MAX + 100):
        logger.info("line %d", number)
    await asyncio.sleep(0)
    assert overflows == [1]
    assert len(await stream.lines()) == LINES_MAX
    stream.close()


async def test_lines_may_come_from_any_thread() -> None:
    stream = LogStreams().open("info", as_json=False, on_overflow=never)
    waiting = asyncio.create_task(stream.lines())
    await asyncio.to_thread(logger.info, "from a thread")
    assert (await waiting)[0].endswith("from a thread")
    stream.close()


async def test_unknown_level_is_rejected() -> None:
    with pytest.raises(KeyError):
        LogStreams().open("loud", as_json=False, on_overflow=never)
    assert not any(isinstance(h, LogStream) for h in logging.getLogger().handlers)
