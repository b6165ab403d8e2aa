"""The bounds and the version negotiation of the Docker client, against a fake HTTP session."""

import asyncio
from contextlib import nullcontext

import aiohttp
import pytest

from svcmesh.services.checks.runner import run_probe
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.probes import docker_api
from svcmesh.services.probes.dialing import Dialer
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.docker_api import Docker, DockerError
from tests.support.virtual import in_virtual_time

ADDRESS = "tcp://docker.test:1"


class Response(nullcontext):
    def __init__(self, *chunks, status=200, version=""):
        super().__init__(self)
        self._chunks, self.status, self.headers = chunks, status, {"Api-Version": version}
        self.content = self

    async def iter_any(self):
        for chunk in self._chunks:
            yield chunk


class FrozenBeforeHeaders(Response):
    async def __aenter__(self):
        await asyncio.Event().wait()


class FrozenInBody(Response):
    async def iter_any(self):
        yield b"{"
        await asyncio.Event().wait()


class Session:
    """Returns or raises each of `responses` in turn."""

    def __init__(self):
        self.responses, self.paths, self.open_count = [Response(version="1.44")], [], 0

    def open(self, **_):
        self.open_count += 1
        return self

    async def close(self):
        self.open_count -= 1

    def get(self, url):
        self.paths.append(url.removeprefix("http://docker.test:1"))
        if isinstance(response := self.responses.pop(0), Exception):
            raise response
        return response

    async def request(self, _, url, **__):
        return self.get(url)


@pytest.fixture
def session(monkeypatch):
    session = Session()
    monkeypatch.setattr(aiohttp, "ClientSession", session.open)
    return session


@pytest.mark.parametrize(
    ("newest", "details", "used"),
    [
        ("1.40", [], "1.40"),
        ("1.60", [b'{"MinAPIVersion": "1.24"}'], "1.44"),
        ("1.60", [b'{"MinAPIVersion": "1.50"}'], "1.50"),
        ("1.60", [b"Forbidden"], "1.44"),
    ],
)
async def test_nearest_version_is_negotiated_again_after_a_lost_connection(
    session, newest, details, used
):
    docker = Docker(ADDRESS)
    session.responses += [
        ConnectionResetError(),
        Response(version=newest),
        *map(Response, details),
        Response(),
    ]
    with pytest.raises(DockerError, match="ConnectionResetError"):
        await docker.get("/info")
    await docker.get("/info")
    assert session.paths[-1] == f"/v{used}/info"


@pytest.mark.parametrize("version", ["", "1.x", "x.1"])
async def test_other_server_gets_no_request(session, version):
    session.responses = [Response(version=version)]
    with pytest.raises(DockerError, match="does not serve the Docker API"):
        await Docker(ADDRESS).get("/info")


@pytest.mark.parametrize(
    "responses",
    [
        [aiohttp.ConnectionTimeoutError("Connection timeout to host")],
        [FrozenBeforeHeaders()],
        [Response(version="1.44"), FrozenInBody()],
    ],
)
@in_virtual_time
async def test_check_says_that_a_frozen_engine_does_not_respond(session, responses):
    session.responses = [*responses]
    check = CheckDefinition("c", "c", DockerProbe("db", ("ping",)), timeout_s=30)
    result = await run_probe(check, Dialer(docker_socket=ADDRESS), output_bytes_max=100)
    assert result.status == "critical"
    assert result.output == f"container db: {ADDRESS} does not respond"


async def test_response_size_is_limited(session, monkeypatch):
    monkeypatch.setattr(docker_api, "RESPONSE_BYTES_MAX", 4)
    session.responses += [Response(b"12", b"34"), Response(b"12", b"345")]
    docker = Docker(ADDRESS)
    assert await docker.get("/info") == b"1234"
    with pytest.raises(DockerError, match="exceeds 4 bytes"):
        await docker.get("/info")


async def test_events_span_chunks_up_to_a_limit(session, monkeypatch):
    monkeypatch.setattr(docker_api, "EVENT_BYTES_MAX", 4)
    session.responses.append(Response(b"[1]\n[234", b"]\n[5678"))
    async with Docker(ADDRESS).events() as events:
        assert [await anext(events), await anext(events)] == [[1], [234]]
        with pytest.raises(DockerError, match="too long"):
            await anext(events)


FINISHES_LATE = [
    Response(b'{"Id": "1"}'),
    Response(b"\1\0\0\0\0\0\0\4out \2\0\0\0\0\0\0\3err"),
    Response(b'{"Running": true, "ExitCode": 0}'),
    Response(b'{"ExitCode": 1}'),
]


@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        (FINISHES_LATE, ("warning", "out err", docker_api.EXIT_POLL_S)),
        (
            [Response(b'{"message": "paused"}', status=400)],
            ("critical", "container a/b: paused", 0),
        ),
    ],
)
@in_virtual_time
async def test_check_waits_only_for_its_own_command_and_closes_the_session(
    session, responses, expected
):
    session.responses += responses
    dialer = Dialer(docker_socket=ADDRESS)
    dialer.commands[asyncio.Future()] = DockerProbe("other", ("hang",))
    check = CheckDefinition("c", "c", DockerProbe("a/b", ("ping",)), timeout_s=10)
    result = await run_probe(check, dialer, output_bytes_max=100)
    assert (result.status, result.output, asyncio.get_running_loop().time()) == expected
    assert (session.paths[1], session.open_count) == ("/v1.44/containers/a%2Fb/exec", 0)
