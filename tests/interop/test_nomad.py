"""A Nomad job with sidecars, a template and workload identities, configured as in the manual."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.manual import snippets
from tests.interop.processes import Child, fetch, require_program, wait_until
from tests.interop.sandbox import (
    FOLDER,
    HOST,
    conda_prefix,
    create_token,
    run_command,
    sandboxed,
    start_server,
)

pytestmark = pytest.mark.interop

NOMAD = f"http://{HOST}:4646"
JWKS_URL = f"{NOMAD}/.well-known/jwks.json"
RESPONSES = FOLDER / "responses.log"

SERVER = """
server {
  enabled = true
  bootstrap_expect = 1
}
"""

CLIENT = """
ports { http = 5646 }
client {
  enabled = true
  servers = ["HOST"]
  network_interface = "eth0"
  cni_path = "CNI_PATH"
  # Without cgroups, Nomad may not detect the machine's resources.
  cpu_total_compute = 10000
  memory_total_mb = 10000
  gc_disk_usage_threshold = 100
  options = {
    # Never probe the metadata addresses of cloud providers.
    "fingerprint.denylist" = "env_aws,env_azure,env_digitalocean,env_gce"
    "driver.allowlist" = "raw_exec"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"""

JOB = """
job "shop" {
  group "db" {
    network { mode = "bridge" }
    service {
      name = "db"
      port = "9000"
      connect {
        sidecar_service {}
        SIDECAR_TASK
      }
    }
    task "serve" {
      driver = "raw_exec"
      consul {}
      template {
        data = "{{ key \\"greeting\\" }}\\n"
        destination = "local/index.html"
        change_mode = "noop"
      }
      config {
        command = "PYTHON"
        args = ["-m", "http.server", "-b", "127.0.0.1", "-d", "${NOMAD_TASK_DIR}", "9000"]
      }
    }
  }
  group "web" {
    network { mode = "bridge" }
    service {
      name = "web"
      port = "9000"
      connect {
        sidecar_service {
          proxy {
            upstreams {
              destination_name = "db"
              local_bind_port = 8080
            }
          }
        }
        SIDECAR_TASK
      }
    }
    task "poll" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args = ["-c", "while sleep 0.5; do curl -fsm 5 127.0.0.1:8080 || echo failed; done >>OUT"]
      }
    }
  }
}
"""
"""`db` serves the rendered value of a key, and `web` polls it through both sidecars."""


def start_nomad(name: str, settings: str) -> None:
    config = FOLDER / f"{name}.hcl"
    config.write_text(f"""
        name = "{name}"
        data_dir = "{FOLDER}/{name}"
        bind_addr = "{HOST}"
        disable_update_check = true
        {settings}
    """)
    Child(["nomad", "agent", f"-config={config}"], FOLDER / f"{name}.log")


def without_docker(sidecar_task: str, envoy: str) -> str:
    """Adapt the manual's `sidecar_task` to run Envoy as a plain process."""
    # The bootstrap names the agent's socket relative to the allocation's directory.
    script = FOLDER / "envoy.sh"
    script.write_text(f'#!/bin/sh\ncd "$NOMAD_ALLOC_DIR/.." && exec {envoy} "$@"\n')
    script.chmod(0o755)
    return sidecar_task.replace("config {", f'driver = "raw_exec"\nconfig {{\ncommand = "{script}"')


def wait_for_response(expected: str) -> None:
    wait_until(
        lambda: RESPONSES.read_text().splitlines()[-1:] == [expected],
        what=lambda: f"web gets {expected!r}\n{task_events()}",
        every_s=0.2,
    )


def task_events() -> str:
    return "\n".join(
        f"{task}: {event['DisplayMessage']}"
        for allocation in json.loads(fetch(f"{NOMAD}/v1/allocations"))
        for task, state in (allocation["TaskStates"] or {}).items()
        for event in state["Events"] or ()
    )


@sandboxed
def test_job_serves_a_template_through_sidecars_while_an_intention_allows_it() -> None:
    cni_path, envoy = conda_prefix("nomad") / "lib/cni", require_program("envoy")
    require_program("curl")
    if not Path(cni_path, "bridge").exists():
        pytest.skip("the CNI plugins are not installed")
    if subprocess.run([require_program("iptables"), "-t", "nat", "-S"]).returncode:
        pytest.skip("iptables does not work with this kernel")
    mesh, rules, consul_block, setup, sidecar_task = snippets("Nomad", "127.0.0.1")
    run_command("svcmesh", "consul-link", f"-dir={FOLDER}")
    os.environ["PATH"] = f"{FOLDER}:{os.environ['PATH']}"
    os.environ["NOMAD_ADDR"] = NOMAD

    consul_block = consul_block.replace("TOKEN", create_token(start_server(mesh), "nomad", rules))
    start_nomad("nomad-server", consul_block + SERVER)
    # A client that registers before the server has its signing key retries only much later.
    wait_until(lambda: json.loads(fetch(JWKS_URL))["keys"], what="Nomad has a signing key")
    client = CLIENT.replace("HOST", HOST).replace("CNI_PATH", str(cni_path))
    start_nomad("nomad-client", consul_block + client)
    run_command(*setup.replace("NOMAD_SERVER", HOST).split())

    run_command("svcmesh", "kv", "put", "greeting", "hello")
    run_command("svcmesh", "intention", "create", "web", "db")
    job = JOB.replace("PYTHON", sys.executable).replace(">>OUT", f">>{RESPONSES}")
    (FOLDER / "job.hcl").write_text(
        job.replace("SIDECAR_TASK", without_docker(sidecar_task, envoy))
    )
    run_command("nomad", "job", "run", "-detach", "job.hcl")
    wait_for_response("hello")

    run_command("svcmesh", "kv", "put", "greeting", "goodbye")
    wait_for_response("goodbye")
    run_command("svcmesh", "intention", "delete", "web", "db")
    wait_for_response("failed")
