"""The gossip tag that reports a denied snapshot agent."""

import asyncio

import pytest

from svcmesh.agent.acl import backups


def test_tag_is_cleared_once_after_the_last_denial(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backups, "QUIET_S", 0.0)
    values = []

    async def main() -> None:
        denied = backups.DeniedBackups(lambda _, value: values.append(value))
        denied.record()
        denied.record()
        await asyncio.sleep(0.01)

    asyncio.run(main())
    assert values == ["1", "1", ""]
