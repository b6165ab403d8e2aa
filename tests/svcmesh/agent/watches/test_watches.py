import asyncio
import json
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from svcmesh.agent.watches.watch_loop import decode_json, encode_result, local_api_connection
from svcmesh.agent.watches.watches import Watches
from svcmesh.config import AgentConfig, load_config
from svcmesh.lib.loop import backoff, time_slicing
from svcmesh.services.definitions.watches import event_index
from tests.support.patience import until


class Api:
    """A fake HTTP API with one watchable endpoint and a webhook receiver."""

    def __init__(self) -> None:
        self.services, self.index = {"web": []}, 5
        self.headers: dict[str, str] = {}
        self.changed = asyncio.Condition()
        self.received: asyncio.Queue[tuple[str, Any]] = asyncio.Queue()

    async def answer(self, request: web.Request) -> web.Response:
        known = int(request.query.get("index", 0))
        async with self.changed:
            await self.changed.wait_for(lambda: self.index > known)
        headers = {"X-Consul-Index": str(self.index), **self.headers}
        return web.json_response(self.services, headers=headers)

    async def receive(self, request: web.Request) -> web.Response:
        await self.received.put((request.headers["X-Consul-Index"], await request.json()))
        return web.Response()

    async def change(self, services: dict[str, list[str]]) -> None:
        async with self.changed:
            self.services, self.index = services, self.index + 1
            self.changed.notify_all()


def configured(port: int, watch: str) -> AgentConfig:
    hcl = f"ports {{ http = {port} }} watches = [{{ {watch} }}]"
    return load_config({"dev": True, "hcl": hcl}, [])


async def test_handlers_get_each_new_result_with_its_index(tmp_path: Path) -> None:
    api = Api()
    app = web.Application()
    app.add_routes([web.get("/v1/catalog/services", api.answer), web.post("/", api.receive)])
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    port = runner.addresses[0][1]
    watches, fifo = Watches(), tmp_path / "heard"
    os.mkfifo(fifo)
    webhook = f'handler_type = "http" http_handler_config {{ path = "http://127.0.0.1:{port}/" }}'
    async with asyncio.timeout(60):
        watches.run(configured(port, f'type = "services" {webhook}'))
        assert await api.received.get() == ("5", {"web": []})
        # Adding a watch by reload does not rerun the handlers of the others.
        watches.run(
            configured(port, f'type = "services" {webhook} }}, {{ type = "nodes" {webhook}')
        )
        await api.change({"web": [], "db": []})
        assert await api.received.get() == ("6", {"web": [], "db": []})
        # A reload replaces the watches.
        command = f"(echo $CONSUL_INDEX; cat) > '{fifo}'"
        watches.run(configured(port, f'type = "services" handler = "{command}"'))
        index, result = (await asyncio.to_thread(fifo.read_text)).splitlines()
        assert (index, json.loads(result)) == ("6", {"web": [], "db": []})
        watches.run(configured(port, 'type = "services" handler = "exit 3"'))
        await until(lambda: bool(watches.failures))
        assert "exit status 3" in "".join(watches.failures.values())
    await watches.close()
    # Release pending blocking queries, so that no request handler outlives the test.
    await api.change({})
    await runner.cleanup()


class FlakyApi(Api):
    """Also serves events, and has a webhook that can be unavailable."""

    def __init__(self) -> None:
        super().__init__()
        self.is_hook_down = True
        self.events: list[dict[str, str]] = []

    async def receive(self, request: web.Request) -> web.Response:
        return web.Response(status=503) if self.is_hook_down else await super().receive(request)

    async def misbehave(self, request: web.Request) -> web.Response:
        if request.match_info["kind"] == "redirect":
            raise web.HTTPTemporaryRedirect(request.path)
        if request.match_info["kind"] == "slow":
            await asyncio.Event().wait()
        return web.Response(status=404, text=f"Cannot POST {request.path}")

    async def list_events(self, request: web.Request) -> web.Response:
        def index() -> str:
            return str(event_index(self.events[-1]["ID"]))

        async with self.changed:
            await self.changed.wait_for(lambda: index() != request.query.get("index"))
        return web.json_response(self.events, headers={"X-Consul-Index": index()})

    async def fire(self, name: str) -> None:
        self.events.append(
            {"ID": f"{len(self.events) + 1:08}-0000-0000-0000-{0:012}", "Name": name}
        )
        await self.change({})


@asynccontextmanager
async def watching(api: FlakyApi, watch: str) -> AsyncIterator[Watches]:
    """Run one watch against `api`. PORT in `watch` is replaced with the API's port."""
    app = web.Application()
    app.router.add_get("/v1/catalog/services", api.answer)
    app.router.add_get("/v1/kv/a", api.answer)
    app.router.add_get("/v1/health/state/{state}", api.answer)
    app.router.add_get("/v1/event/list", api.list_events)
    app.router.add_post("/", api.receive)
    app.router.add_post("/{kind}/{secret}", api.misbehave)
    runner = web.AppRunner(app, shutdown_timeout=0.1, handler_cancellation=True, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    port, watches = runner.addresses[0][1], Watches()
    watches.run(configured(port, watch.replace("PORT", str(port))))
    try:
        async with asyncio.timeout(60):
            yield watches
    finally:
        await watches.close()
        await runner.cleanup()


WEBHOOK = 'handler_type = "http" http_handler_config { path = "http://u:hunter2@127.0.0.1:PORT/" }'


async def test_failed_webhook_is_retried_without_a_change(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(backoff, "RETRY_S_MIN", 0.01)
    api = FlakyApi()
    async with watching(api, f'type = "services" {WEBHOOK}') as watches:
        await until(lambda: watches.failures)
        assert "hunter2" not in f"{watches.failures} {caplog.text}"
        api.is_hook_down = False
        assert await api.received.get() == ("5", {"web": []})
        await until(lambda: not watches.failures)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("http://127.0.0.1:PORT/hooks/hunter2", "404 Not Found"),
        ("http://127.0.0.1:PORT/hooks/a hunter2?b=hunter2", "404 Not Found"),
        ("http://127.0.0.1:PORT/redirect/hunter2", "stopped after 10 redirects"),
        ("http://127.0.0.1:PORT/slow/hunter2", "timed out"),
        ("http://127.0.0.1:PORT/%zz/hunter2", "invalid URL escape"),
        ("127.0.0.1:PORT/hooks/hunter2", "unsupported protocol scheme"),
    ],
)
async def test_failed_webhook_is_reported_without_its_path_and_response(url, reason, caplog):
    timeout = "0.05s" if reason == "timed out" else "30s"
    config = f'http_handler_config {{ path = "{url}" timeout = "{timeout}" }}'
    async with watching(FlakyApi(), f'type = "services" handler_type = "http" {config}') as watches:
        await until(lambda: watches.failures)
        (failure,) = watches.failures.values()
    assert re.search(rf'127.0.0.1:\d+/\*\*\*": {reason}', failure)
    assert "hunter2" not in failure + caplog.text


async def test_output_of_a_successful_handler_is_not_logged(caplog):
    caplog.set_level("DEBUG")
    api = FlakyApi()
    api.services = {"hunter2": []}
    async with watching(api, 'type = "services" args = ["cat"]'):
        await until(lambda: "cat: succeeded" in caplog.text)
    assert "hunter2" not in caplog.text


DENIES = {"X-Consul-Default-ACL-Policy": "deny"}
FILTERED = {"X-Consul-Results-Filtered-By-ACLs": "true", **DENIES}


@pytest.mark.parametrize(
    ("watch", "headers", "count"),
    [
        ('type = "services" token = "t"', FILTERED, 2),
        ('type = "services" token = "t"', DENIES, 0),
        ('type = "services"', DENIES, 2),
        ('type = "services"', {}, 0),
        ('type = "key" key = "a"', DENIES, 0),
        ('type = "checks"', DENIES, 2),
        ('type = "checks" state = "critical"', DENIES, 0),
        ('type = "checks" state = "critical" token = "t"', FILTERED, 2),
    ],
)
async def test_each_change_to_a_possibly_hidden_result_is_logged(
    caplog: pytest.LogCaptureFixture, watch: str, headers: dict[str, str], count: int
) -> None:
    api = FlakyApi()
    api.is_hook_down, api.headers = False, headers
    result: Any = {"web": []} if "services" in watch else [{"Key": "a"}]
    api.services = result
    async with watching(api, f"{watch} {WEBHOOK}"):
        # The handler runs for both kinds of empty result, but they are one event.
        for services in {}, [], result, {}, result:
            await api.received.get()
            await api.change(services)
        await api.received.get()
    assert caplog.text.count(" is empty: ") == count


async def test_undelivered_events_are_sent_with_the_next_event(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backoff, "RETRY_S_MIN", 3600.0)
    api = FlakyApi()
    await api.fire("a")
    async with watching(api, f'type = "event" {WEBHOOK}') as watches:
        await until(lambda: watches.failures)
        api.is_hook_down = False
        for name, expected in (("b", ["a", "b"]), ("c", ["c"])):
            await api.fire(name)
            assert [event["Name"] for event in (await api.received.get())[1]] == expected


async def test_program_that_failed_for_an_event_does_not_get_it_again(tmp_path: Path) -> None:
    api, seen = FlakyApi(), tmp_path / "seen"
    await api.fire("a")
    async with watching(api, f'type = "event" handler = "cat >>{seen}; false"') as watches:
        await until(lambda: watches.failures)
        await api.fire("b")
        await until(lambda: '"b"' in seen.read_text())
        assert seen.read_text().count('"a"') == 1


async def test_program_that_cannot_be_waited_for_does_not_get_its_event_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def start_without_a_waiting_thread(*_: object, **__: object) -> None:
        raise RuntimeError("can't start new thread")

    api, seen = FlakyApi(), tmp_path / "seen"
    await api.fire("a")
    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_without_a_waiting_thread)
    async with watching(api, f'type = "event" handler = "cat >>{seen}"') as watches:
        await until(lambda: watches.failures)
        monkeypatch.undo()
        await api.fire("b")
        await until(lambda: seen.exists() and '"b"' in seen.read_text())
        assert '"a"' not in seen.read_text()


async def test_failed_handler_names_the_sandbox(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SVCMESH_SANDBOX", "/relax.conf")
    async with watching(FlakyApi(), 'type = "services" handler = "false"') as watches:
        await until(lambda: watches.failures)
        assert "see /relax.conf" in str(watches.failures)


async def test_failure_has_the_number_of_the_watch_in_the_reloaded_configuration() -> None:
    old, new = (f'type = "{name}" handler = "true"' for name in ("services", "nodes"))
    watches = Watches()
    watches.run(configured(-1, old))
    watches.run(configured(-1, f"{new} }}, {{ {old}"))
    await until(lambda: len(watches.failures) == 2)
    assert [*watches.failures] == [
        "watches, number 1 (type=nodes)",
        "watches, number 2 (type=services)",
    ]
    await watches.close()


async def test_large_response_is_decoded_and_encoded_incrementally(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(time_slicing, "SHORT_S", 0.0)
    monkeypatch.setattr(time_slicing, "SLICE_S", 0.0)
    rows, had_turns = [{"Node": f"n{number}", "Tags": ["], ["]} for number in range(100)], 0

    async def another() -> None:
        nonlocal had_turns
        while True:
            had_turns += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(another())
    found = await decode_json(json.dumps(rows).encode())
    assert found == rows
    assert had_turns > len(rows) / 2
    body = await encode_result(found, lambda value: value)
    assert body == json.dumps(rows, separators=(",", ":")).encode() + b"\n"
    assert had_turns > len(rows)
    task.cancel()


@pytest.mark.parametrize("text", ["[]", " null", '{"a": []}', "[ 1 , [2, 3]\n]", "[1"])
async def test_incremental_decoding_matches_json_loads(text: str) -> None:
    try:
        expected = json.loads(text)
    except ValueError:
        with pytest.raises(ValueError, match="JSON"):
            await decode_json(text.encode())
    else:
        assert await decode_json(text.encode()) == expected


def test_watch_connects_to_the_configured_http_listener() -> None:
    def url(hcl: str) -> str:
        access = local_api_connection(load_config({"dev": True, "hcl": hcl}, []))
        return "" if access is None else access.base_url

    assert url('client_addr = "0.0.0.0"') == "http://127.0.0.1:8500"
    assert url('addresses { http = "unix:///run/a.sock" }') == "http://%2Frun%2Fa.sock"
    socket = 'addresses { http = "unix:///run/a.sock" }'
    assert url(f"ports {{ http = -1 }} {socket}") == "http://%2Frun%2Fa.sock"
    assert url("ports { http = -1 }") == ""
