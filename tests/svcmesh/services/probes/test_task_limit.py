"""Probes that need a new thread, and cannot start one."""

import asyncio

import pytest

from svcmesh.catalog.records import HealthStatus
from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.script import ScriptProbe
from svcmesh.services.probes.tcp import TcpProbe
from tests.support.patience import until
from tests.support.task_limit import at_task_limit
from tests.svcmesh.services.probes.probing import probe


@pytest.mark.parametrize("source", [TcpProbe("localhost:1"), HttpProbe("https://127.0.0.1:1/")])
async def test_first_probe_without_a_thread_names_the_limit(source):
    with at_task_limit():
        result = await probe(source)
    assert result.status is HealthStatus.CRITICAL
    assert "cannot start a thread" in result.output


async def test_script_that_times_out_is_killed_without_a_thread(tmp_path):
    started = tmp_path / "started"
    # The output exceeds all buffers, so the file appears only once the probe is reading it.
    command = f"head -c 2000000 /dev/zero; touch {started}; exec sleep 600"
    script = ScriptProbe(("sh", "-c", command))
    probing = asyncio.create_task(probe(script, timeout_s=60))
    await until(started.exists)
    with at_task_limit() as start:
        probing.cancel()
        await asyncio.wait([probing])
    assert start.called
    assert probing.cancelled()
