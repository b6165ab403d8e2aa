"""Leader election between two instances of the Consul backend of Patroni (PostgreSQL HA)."""

import json
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.processes import Svcmesh, running, wait_until

# Importing Patroni sets the umask, which would then apply to all other tests.
umask = os.umask(0o022)
patroni = pytest.importorskip("patroni.dcs.consul", reason="patroni is not installed")
mpp = pytest.importorskip("patroni.postgresql.mpp", reason="patroni is not installed")
os.umask(umask)

pytestmark = pytest.mark.interop

ADDRESS = "127.0.41.4"
SESSION_TTL_S = 3.0
"""Patroni requests a session TTL of half its `ttl` setting."""


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[Svcmesh]:
    settings = tmp_path / "settings.json"
    settings.write_text(json.dumps({"session_ttl_min": f"{SESSION_TTL_S:.0f}s"}))
    flags = ("-server", "-bootstrap-expect=1", f"-config-file={settings}")
    with running(Svcmesh("n1", ADDRESS, tmp_path, *flags)) as subject:
        wait_until(
            lambda: subject.http("/v1/status/leader") == f"{ADDRESS}:8300",
            what="a leader",
        )  # fmt: skip
        yield subject


def candidate(name: str) -> Any:  # patroni exports no types
    config = {
        "ttl": 2 * SESSION_TTL_S, "retry_timeout": 10, "loop_wait": 1, "scope": "db", "name": name,
        "host": f"{ADDRESS}:8500", "namespace": "service", "register_service": True,
    }  # fmt: skip
    subject = patroni.Consul(config, mpp.get_mpp({}))
    url = f"postgres://{name}@{ADDRESS}:5432/db"
    about = {"conn_url": url, "api_url": f"http://{ADDRESS}:8008/", "role": "replica",
             "state": "running"}  # fmt: skip
    assert subject.touch_member(about) is True
    return subject


def leader(subject: Any) -> str | None:
    found = subject.get_cluster().leader
    return None if found is None else str(found.name)


@pytest.mark.usefixtures("agent")
def test_leader_lock_is_exclusive_and_can_be_handed_over() -> None:
    first, second = candidate("first"), candidate("second")
    assert first.initialize(True, "1") is True
    assert second.initialize(True, "2") is False
    assert first.attempt_to_acquire_leader() is True
    assert second.attempt_to_acquire_leader() is False
    cluster = second.get_cluster()
    assert (cluster.leader.name, cluster.initialize) == ("first", "1")
    assert sorted(member.name for member in cluster.members) == ["first", "second"]
    assert first.update_leader(first.get_cluster(), 100) is True
    assert first.delete_leader(first.get_cluster().leader) is True
    assert second.attempt_to_acquire_leader() is True
    assert leader(first) == "second"


@pytest.mark.usefixtures("agent")
def test_leader_is_replaced_only_when_it_stops_renewing() -> None:
    logging.getLogger("patroni").setLevel(logging.ERROR)
    first, second = candidate("first"), candidate("second")
    assert first.attempt_to_acquire_leader() is True

    def time_passes() -> bool:
        second.refresh_session()
        first.update_leader(first.get_cluster(), 100)
        return leader(second) != "first"

    with pytest.raises(pytest.fail.Exception, match=r"never$"):
        wait_until(time_passes, within_s=2.5 * SESSION_TTL_S, what="never", every_s=1)
    took_s = wait_until(second.attempt_to_acquire_leader, what="a successor")
    assert took_s > SESSION_TTL_S / 2
    assert leader(second) == "second"
