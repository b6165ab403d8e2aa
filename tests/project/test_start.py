"""Check that agent startup does not import modules that it may never need."""

import subprocess
import sys
from pathlib import Path

import pytest

from svcmesh.api.routes import LAZY_AREAS

LISTENING = """
import sys, cli.main, cli.commands.agent
from svcmesh.config import load_config
load_config({"dev": True}, [])
print(*sys.modules)
"""
SERVING = "import sys, cli.main, cli.commands.agent, svcmesh.agent.process; print(*sys.modules)"
CLIENT_AGENT = """
import asyncio, sys
from svcmesh.agent.agent import Agent
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir

async def main():
    config = load_config({"bind": "127.0.0.1", "data-dir": sys.argv[1]}, [])
    await Agent(config, DataDir(config.data_dir)).close()

asyncio.run(main())
print(*sys.modules)
"""

NEEDED_LATER = {
    # Used only by commands, the client library, some check types and optional features.
    *("aiohttp", "cryptography", "dnslib", "h2", "prometheus_client", "psutil", "re2"),
    # Standard library modules that are expensive to import.
    *("bz2", "difflib", "email", "gzip", "html", "http.client", "logging.handlers", "lzma"),
    *("multiprocessing", "pickle", "shutil", "statistics", "tarfile", "tempfile", "unittest"),
    *("urllib.request", "xml"),
    # Optional svcmesh packages.
    *(
        "svcmesh.client",
        "svcmesh.lib.golang.hcl",
        "svcmesh.simulate",
        "svcmesh.net.api_connection",
        "svcmesh.net.tls.certificates",
    ),
    *(
        "svcmesh.migration.snapshot",
        "svcmesh.integrations.docker",
        "svcmesh.integrations.kubernetes",
        "svcmesh.integrations.eureka",
        "svcmesh.lib.filters.parser",
    ),
    *(
        "svcmesh.migration.coexistence",
        "svcmesh.services.probes.docker_api",
        "svcmesh.integrations.xds",
    ),
    # Used only by diagnostics and rarely called endpoints.
    *(
        "svcmesh.diagnostics.root_cause",
        "svcmesh.diagnostics.findings",
        "svcmesh.diagnostics.instances",
    ),
    *(f"svcmesh.api.{name}" for name in LAZY_AREAS),
    # Used only by servers.
    *("svcmesh.store.log", "svcmesh.raft.machine", "svcmesh.store.server.server"),
    *("sortedcontainers", "svcmesh.store.state.machine", "svcmesh.store.state.acl_component"),
    *("svcmesh.store.forwarding.endpoint", "svcmesh.store.forwarding.tokens"),
    *("svcmesh.cluster.wan.pool.wan", "svcmesh.cluster.wan.summaries.table"),
    *("svcmesh.agent.mesh.mesh_replication", "svcmesh.raft.messages"),
    # Used only if ACLs are enabled.
    *("svcmesh.acl.token_cache", "svcmesh.acl.token_replica", "svcmesh.agent.acl.acl_replication"),
}


def loaded(program: str, *args: str) -> set[str]:
    """Run the Python source `program` and return the module names that it prints."""
    run = subprocess.run(
        [sys.executable, "-c", program, *args], capture_output=True, text=True, check=True
    )
    return set(run.stdout.split())


def test_agent_startup_does_not_import_optional_modules() -> None:
    found = loaded(SERVING)
    assert "svcmesh.agent.agent" in found
    assert found & NEEDED_LATER == set()


@pytest.mark.slow
def test_creating_a_client_agent_does_not_import_optional_modules(tmp_path: Path) -> None:
    found = loaded(CLIENT_AGENT, str(tmp_path))
    assert "svcmesh.store.store" in found
    assert found & NEEDED_LATER == set()


def test_clients_can_connect_before_most_of_the_agent_is_loaded() -> None:
    found = loaded(LISTENING)
    assert "svcmesh.net.http.listeners" in found
    assert found & {"asyncio", "gossip.swim", "svcmesh.catalog.replica"} == set()
