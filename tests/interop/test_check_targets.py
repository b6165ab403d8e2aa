"""Health checks pass in svcmesh wherever they pass in Consul."""

import json
import sys
from pathlib import Path

import pytest

from tests.interop.processes import Child, fetch, killed_on_exit, require_program, wait_until
from tests.svcmesh.services.probes.targets import NODE, running_targets

pytestmark = pytest.mark.interop

ADDRESS = "127.0.97.1"


@pytest.mark.parametrize("uses_agent_tls", [False, True], ids=["default", "agent-tls"])
@pytest.mark.parametrize("program", ["consul", "svcmesh"])
def test_every_target_has_the_expected_result(
    program: str, uses_agent_tls: bool, tmp_path: Path
) -> None:
    is_consul = program == "consul"
    command = [require_program("consul")] if is_consul else [sys.executable, "-m", "svcmesh_cli"]
    with running_targets(tmp_path) as targets:
        rows = [row for row in targets.rows if row.uses_agent_tls is uses_agent_tls]
        rows = [row for row in rows if row.exists_in_consul or not is_consul]
        config = {
            "node_name": NODE,
            "bind_addr": ADDRESS,
            "client_addr": ADDRESS,
            "enable_local_script_checks": True,
            "disable_update_check": True,
            "enable_agent_tls_for_checks": uses_agent_tls,
            "ca_file": str(targets.ca_file),
            "cert_file": str(targets.cert_file),
            "key_file": str(targets.cert_file),
            "checks": [
                {"name": row.name, "interval": "1s", "timeout": "8s", **row.definition}
                for row in rows
            ],
        }
        (tmp_path / "agent.json").write_text(json.dumps(config))
        agent = Child(
            [
                *(require_program("unshare"), "--map-root-user", "--mount", "sh", "-c"),
                *('mount --bind "$0" /etc/hosts && exec env "$@"', str(targets.hosts_file)),
                *(f"{name}={value}" for name, value in targets.environment.items()),
                *(*command, "agent", "-dev", f"-config-file={tmp_path / 'agent.json'}"),
            ],
            tmp_path / "agent.log",
        )
        wrong: dict[str, str] = {}

        def all_are_right() -> bool:
            assert agent.process.poll() is None, agent.output()
            checks = json.loads(fetch(f"http://{ADDRESS}:8500/v1/agent/checks"))
            wrong.clear()
            for row in rows:
                check = checks.get(row.name, {"Output": ""})
                differs = is_consul and row.passes_in_consul is not None
                passes = row.passes_in_consul if differs else row.passes
                has_run = check["Output"] and row.output in check["Output"]
                if not has_run or (check["Status"] == "passing") is not passes:
                    wrong[row.name] = check["Output"]
            return not wrong

        with killed_on_exit(agent):
            wait_until(all_are_right, what=lambda: json.dumps(wrong, indent=1), every_s=0.5)
