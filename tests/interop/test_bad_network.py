"""The guarantees of the KV store and the catalog hold through network and server faults.

By default, every fault in `bad_network/scenario.py` is injected once. `SVCMESH_FAULTS` can name
faults, separated by commas, or give a number of faults to draw at random. The seed selects the
faults and their targets, but the timing of real processes differs from run to run.
"""

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from random import Random

import pytest

from tests.interop.bad_network.cluster import HOSTS, Cluster
from tests.interop.bad_network.history import find_violations
from tests.interop.bad_network.network import Network
from tests.interop.bad_network.scenario import FAULTS, Scenario
from tests.interop.bad_network.workload import Workload
from tests.interop.sandbox import FOLDER, sandboxed

pytestmark = pytest.mark.interop


@pytest.mark.long
@sandboxed
def test_guarantees_hold_through_network_and_server_faults(seed: int) -> None:
    rng = Random(seed)
    faults = select_faults(os.environ.get("SVCMESH_FAULTS", ""), rng)
    with logs_kept_on_failure(seed):
        network, cluster = Network(HOSTS), Cluster(FOLDER)
        with Workload(cluster, rng, log=FOLDER / "history.txt") as workload:
            scenario = Scenario(network, cluster, workload, rng)
            scenario.verify_healthy()
            for name in faults:
                scenario.run(FAULTS[name])
            workload.read_all_keys()
        violations = find_violations(workload.history())
        assert not violations, "\n".join(violations[:10])
        for agent in cluster.agents:
            assert "Traceback" not in agent.output(), agent.name


def select_faults(selection: str, rng: Random) -> list[str]:
    if selection.isdigit():
        return rng.choices(list(FAULTS), k=int(selection))
    return selection.split(",") if selection else list(FAULTS)


@contextlib.contextmanager
def logs_kept_on_failure(seed: int) -> Iterator[None]:
    """If the block fails, copy the agents' logs and the history out of the sandbox."""
    try:
        yield
    except BaseException:
        folder = tempfile.mkdtemp(prefix="svcmesh-bad-network-", dir="/var/tmp")
        for log in (*FOLDER.glob("*.log"), *FOLDER.glob("history.txt")):
            shutil.copy(log, folder)
        sys.stdout.write(f"Seed {seed}. The logs and the history are in {folder}\n")
        raise
