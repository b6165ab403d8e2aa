"""Store cutover from a real Consul server, while clients write and svcmesh servers are killed."""

import json
import subprocess
import sys
import threading
import time
from base64 import b64decode
from functools import partial
from pathlib import Path
from random import Random
from urllib.error import HTTPError
from uuid import uuid4

import pytest

from tests.interop.consul_agent import CONSUL, dev_server_command
from tests.interop.processes import Child, Svcmesh, killed_on_exit, wait_until
from tests.interop.writers import Writers

pytestmark = pytest.mark.interop

CONSUL_ADDRESS, CLIENT_ADDRESS = "127.0.58.1", "127.0.58.9"
SERVERS = {f"s{n}": f"127.0.58.{n + 1}" for n in (1, 2, 3)}
KILLED = 4


def agent(name: str, address: str, folder: Path, **settings: object) -> Svcmesh:
    """Start a svcmesh agent in coexistence mode."""
    config = {
        "retry_join": [CONSUL_ADDRESS, *SERVERS.values()],
        "consul": {"servers": [f"{CONSUL_ADDRESS}:8500"]},
    }
    file = folder / f"{name}.json"
    file.write_text(json.dumps(config | settings))
    return Svcmesh(name, address, folder, "-config-file", str(file))


def move(target: Svcmesh) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "svcmesh_cli", "migrate", "store", "-yes"]
    address = f"-http-addr={target.address}:8500"
    return subprocess.run([*command, address], capture_output=True, text=True)


def test_no_write_is_lost_when_servers_are_killed_during_the_cutover(tmp_path: Path) -> None:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    rng = Random(3)
    command = dev_server_command("theirs", CONSUL_ADDRESS)
    consul = Child(command, tmp_path / "consul.log")
    servers = [
        agent(name, address, tmp_path, server=True, bootstrap_expect=3)
        for name, address in SERVERS.items()
    ]
    client = agent("guest", CLIENT_ADDRESS, tmp_path)
    with killed_on_exit(consul, client, *servers):
        wait_until(
            lambda: (
                len(client.statuses()) == 5 and client.http("/v1/kv/first", method="PUT", body=1)
            ),
            what=lambda: f"the client agent in Consul's pool\n{client.output()}",
        )
        with Writers(client) as writers:
            for _ in range(KILLED):
                moving = threading.Thread(target=move, args=(client,))
                moving.start()
                time.sleep(rng.uniform(0.5, 3.0))
                victim = rng.choice(servers)
                victim.kill()
                moving.join()
                victim.begin()
            wait_until(
                lambda: "has moved" in move(client).stdout,
                what=lambda: f"the store has moved\n{move(client)}",
                every_s=1.0,
            )
            before = dict(writers.confirmed)
            wait_until(
                lambda: all(writers.confirmed[key] > value for key, value in before.items()),
                what=lambda: f"clients write to the new store: {writers.failures[-3:]}",
            )
        stored = {one["Key"]: b64decode(one["Value"]) for one in client.http("/v1/kv/?recurse")}
        assert all(int(stored[key]) >= value for key, value in writers.confirmed.items())


def test_dry_run_reports_missing_verify_incoming_and_an_unwritable_disk(
    tmp_path: Path,
) -> None:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    cli = [sys.executable, "-m", "svcmesh_cli"]
    for words in ("ca", "create"), ("cert", "create", "-server"):
        subprocess.run([*cli, "tls", *words], cwd=tmp_path, check=True, capture_output=True)
    tls = {
        "ca_file": f"{tmp_path}/consul-agent-ca.pem",
        "cert_file": f"{tmp_path}/dc1-server-consul-0.pem",
        "key_file": f"{tmp_path}/dc1-server-consul-0-key.pem",
        "verify_outgoing": True,
    }
    (tmp_path / "consul.json").write_text(json.dumps(tls | {"verify_incoming_rpc": True}))
    command = dev_server_command("theirs", CONSUL_ADDRESS)
    consul = Child([*command, f"-config-file={tmp_path}/consul.json"], tmp_path / "consul.log")
    server = agent("s1", SERVERS["s1"], tmp_path, server=True, bootstrap_expect=1, **tls)
    client = agent("guest", CLIENT_ADDRESS, tmp_path, **tls)

    def run(*words: str) -> str:
        done = subprocess.run([*cli, *words], capture_output=True, text=True)
        return done.stdout + done.stderr

    with killed_on_exit(consul, server, client):
        wait_until(lambda: len(server.statuses()) == 3, what=server.output)
        address = f"-http-addr={server.address}:8500"
        dry_run = "migrate", "store", "-dry-run", address
        wait_until(
            lambda: "set verify_incoming_rpc = true on s1\n" in run(*dry_run),
            what=lambda: run(*dry_run),
        )
        # A directory in place of the probe file makes the write fail, even for root.
        (tmp_path / "guest" / "doctor.tmp").mkdir()
        assert "guest: cannot write to data_dir" in run(*dry_run)
        confirmed = run(*dry_run, "-yes")
        assert "The store can move" in confirmed
        assert "no report" not in confirmed
        assert "verify_incoming is not set" in run("doctor", address)


def test_clients_without_acl_settings_follow_the_servers_from_the_cutover_on(
    tmp_path: Path,
) -> None:
    if CONSUL is None:
        pytest.skip("consul is not installed")
    token = str(uuid4())
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": token, "agent": token}}
    (tmp_path / "consul.json").write_text(json.dumps({"acl": acl}))
    command = dev_server_command("theirs", CONSUL_ADDRESS)
    consul = Child([*command, f"-config-file={tmp_path}/consul.json"], tmp_path / "consul.log")
    server = agent("s1", SERVERS["s1"], tmp_path, server=True, bootstrap_expect=1, acl=acl)
    allowing = agent("allowing", SERVERS["s2"], tmp_path, acl=acl | {"default_policy": "allow"})
    without = agent("without", CLIENT_ADDRESS, tmp_path, acl={"tokens": {"agent": token}})

    def run(*words: str) -> str:
        command = [sys.executable, "-m", "svcmesh_cli", *words, f"-token={token}"]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.stdout + done.stderr

    def instances(through: Svcmesh, secret: str) -> list[object]:
        return through.http("/v1/health/service/web?passing", token=secret)

    with killed_on_exit(consul, server, allowing, without):
        wait_until(
            lambda: len(server.http("/v1/agent/members", token=token)) == 4, what=server.output
        )
        register = partial(without.http, "/v1/agent/service/register", method="PUT", token=token)
        wait_until(lambda: register(body={"Name": "web"}) is None, what=without.output)
        wait_until(lambda: instances(without, token), what=without.output)
        move = "migrate", "store", f"-http-addr={server.address}:8500"
        wait_until(
            lambda: "set acl { enabled = true } on without" in run(*move, "-dry-run"),
            what=lambda: run(*move, "-dry-run"),
        )
        assert instances(without, token)

        wait_until(lambda: "has moved" in run(*move, "-yes"), what=server.output, every_s=1.0)
        doctor = partial(run, "doctor", f"-http-addr={without.address}:8500")
        wait_until(lambda: "Add acl { enabled = true" in doctor(), what=doctor)
        with pytest.raises(HTTPError, match="500"):
            register(body={"Name": "db"})
        wait_until(lambda: instances(allowing, "") == [], what=allowing.output)
        assert instances(server, token)
        assert instances(allowing, token)
