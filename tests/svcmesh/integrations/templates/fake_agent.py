"""An agent that serves templates in virtual time."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any

from svcmesh.client.errors import AgentUnreachableError, RequestRefusedError
from svcmesh.client.transport import JsonResponse, Transport
from svcmesh.integrations.templates.runner import Job
from svcmesh.net.acl_filtering import AclFiltering
from svcmesh.net.api_connection import ApiConnection
from tests.support.builders import new_template_runner
from tests.support.patience import until


class Agent(Transport):
    """A fake agent that responds by path, returns 404 otherwise, and can be unreachable."""

    def __init__(self, **answers: Any) -> None:
        super().__init__(ApiConnection())
        self.answers = answers
        self.is_away = False
        self.is_whole = True
        """Whether the agent's catalog is in sync."""
        self.is_alone = False
        self.filtering = AclFiltering.NONE
        self.asked = 0
        self.waits: dict[str, str | None] = {}
        """The wait time of the latest request for each path."""
        self._index = 1
        self._news = asyncio.Event()

    def say(self, path: str, value: Any) -> None:
        self.answers[path] = value
        self._index += 1
        self._news.set()

    async def get(
        self, path: str, query: Sequence[tuple[str, str]] = (), *, timeout_s: float, **options: Any
    ) -> JsonResponse:
        self.asked += 1
        self.waits[path] = dict(query).get("wait")
        if dict(query).get("index") == str(self._index):
            self._news.clear()
            await self._news.wait()
        if self.is_away:
            raise AgentUnreachableError("away")
        name = path.rpartition("/")[2]
        if name not in self.answers:
            if options.get("missing_ok"):
                return JsonResponse(None, self._index)
            raise RequestRefusedError(404, "")
        value = self.answers[name]
        return JsonResponse(value, self._index, self.is_whole, self.filtering, self.is_alone)


def instance(address: str, port: int = 80, service_id: str = "web-1") -> dict[str, Any]:
    service = {"ID": service_id, "Service": "web", "Address": address, "Port": port, "Tags": None}
    return {"Node": {"Node": "n1", "Address": "10.0.0.1"}, "Service": service, "Checks": []}


def play(
    directory: Path,
    template: str,
    story: Callable[[Agent, Path], Coroutine[Any, Any, None]],
    agent: Callable[[], Agent] = lambda: Agent(web=[instance("10.0.0.2")]),
    **options: Any,
) -> None:
    async def scene() -> None:
        source, target = directory / "in", directory / "out"
        source.write_bytes(b"\xef\xbb\xbf" + template.replace("\n", "\r\n").encode())
        subject = agent()
        keeper = new_template_runner(subject, [Job(source, target)], wait_s=0.0, **options)
        running = asyncio.create_task(keeper.run())
        try:
            await story(subject, target)
        finally:
            running.cancel()

    asyncio.run(scene())


def content(file: Path) -> str | None:
    return file.read_text() if file.exists() else None


async def wait_for_content(file: Path, text: str) -> None:
    await until(lambda: content(file) == text)
