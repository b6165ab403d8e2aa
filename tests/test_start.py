"""Check that agent startup does not import modules that it may never need."""

import subprocess
import sys

from svcmesh.api.routes import LAZY_AREAS

LISTENING = """
import sys, cli.main, cli.agent
from svcmesh.config import load_config
load_config({"dev": True}, [])
print(*sys.modules)
"""
SERVING = "import sys, cli.main, cli.agent, svcmesh.agent.process; print(*sys.modules)"

NEEDED_LATER = {
    # Used only by commands, the client library, some check types and optional features.
    *("aiohttp", "cryptography", "dnslib", "h2", "prometheus_client", "psutil", "re2", "rich"),
    # Standard library modules that are expensive to import.
    *("bz2", "difflib", "email", "gzip", "html", "http.client", "logging.handlers", "lzma"),
    *("multiprocessing", "pickle", "shutil", "statistics", "tarfile", "tempfile", "unittest"),
    *("urllib.request", "xml"),
    # Optional svcmesh packages.
    *(
        "svcmesh.client",
        "svcmesh.lib.golang.hcl",
        "svcmesh.simulate",
        "svcmesh.net.tls.certificates",
    ),
    *(
        "svcmesh.migration.snapshot",
        "svcmesh.integrations.docker",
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
}


def loaded(program: str) -> set[str]:
    """Run the Python source `program` and return the module names that it prints."""
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return set(run.stdout.split())


def test_agent_startup_does_not_import_optional_modules() -> None:
    found = loaded(SERVING)
    assert "svcmesh.agent.agent" in found
    assert found & NEEDED_LATER == set()


def test_clients_can_connect_before_most_of_the_agent_is_loaded() -> None:
    found = loaded(LISTENING)
    assert "svcmesh.net.http.listeners" in found
    assert found & {"asyncio", "gossip.swim", "svcmesh.catalog.replica"} == set()
