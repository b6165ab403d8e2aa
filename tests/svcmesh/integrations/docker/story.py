"""Runs a container follower beside a fake Docker."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from svcmesh.integrations.docker.follower import ContainerFollower
from svcmesh.integrations.docker.ports import Placement
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.services.local import LocalState
from svcmesh.services.persistence import REGISTRATIONS, load_persisted
from tests.svcmesh.integrations.docker.fake_docker import Docker
from tests.svcmesh.services.world import Published, local_state

Story = Callable[[Docker, LocalState, Published], Coroutine[Any, Any, None]]


def play(
    directory: Path, story: Story, *, before: Story | None = None, resolver: Any = None
) -> None:
    async def scene() -> None:
        data_dir, published = DataDir(directory / "data", journaled=REGISTRATIONS), Published()
        local = local_state(data_dir, published)
        local.load(load_persisted(data_dir), ())
        docker = Docker(directory / "docker.sock")
        await docker.start()
        if before is not None:
            await before(docker, local, published)
        subject = ContainerFollower(
            str(docker.socket), local, Placement("host1", "10.0.0.5"), resolver=resolver
        )
        await subject.start()
        try:
            await story(docker, local, published)
        finally:
            await subject.close()
            await docker.stop()
            await local.close()
            data_dir.close()

    asyncio.run(scene())
