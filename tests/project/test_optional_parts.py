"""Check that an agent runs without the packages that `architecture.md` calls optional."""

from pathlib import Path
from urllib.request import urlopen

import pytest
from dnslib import DNSRecord

from svcmesh.client import Client, Registration
from svcmesh.testing import dev_agent

AGENT = Path(__file__).parents[2] / "svcmesh" / "agent"
BLOCK_IMPORTS = """
import sys
for name in ("client", "integrations", "migration", "simulate"):
    sys.modules[f"svcmesh.{name}"] = None
print("optional packages are blocked", flush=True)
"""


@pytest.mark.slow
def test_agent_serves_without_the_optional_packages(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(BLOCK_IMPORTS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with (
        dev_agent() as agent,
        Client(agent.address) as client,
        client.register(Registration(name="web", port=80, address="127.0.0.9")),
    ):
        assert "optional packages are blocked" in agent.log()
        client.kv.put("key", b"value")
        assert client.kv.get("key").value == b"value"
        reply = DNSRecord.question("web.service.consul").send("127.0.0.1", agent.dns_port, True, 60)
        assert str(DNSRecord.parse(reply).get_a().rdata) == "127.0.0.9"
        for path in ("/ui/", "/v1/agent/members", "/v1/agent/doctor"):
            with urlopen(agent.address + path, timeout=60) as response:
                assert response.status == 200
        with urlopen(agent.address + "/", timeout=60) as response:
            assert response.url == agent.address + "/ui/"
        assert "ModuleNotFoundError" not in agent.log()


def test_only_two_modules_of_the_agent_import_the_migration():
    importing = [
        path for path in AGENT.rglob("*.py") if "from svcmesh.migration" in path.read_text()
    ]
    assert sorted(path.name for path in importing) == ["migration.py", "process.py"]
