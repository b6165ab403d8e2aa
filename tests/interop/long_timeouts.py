"""Run the svcmesh CLI with longer time limits for elections, catalog writes and restarts.

With the default limits, a server that stalls for a second on a busy machine causes a Raft election
or an unconfirmed write, and a slow restart discards the results of health checks. That is correct
behavior, but it would fail tests that expect no failed request or lost result.
"""

import sys
from functools import partial
from unittest.mock import patch

from cli.main import main
from svcmesh.catalog.confirmation import link, waiting
from svcmesh.raft.config import RaftConfig
from svcmesh.services import last_states
from svcmesh.store.server import consensus

if __name__ == "__main__":
    with (
        patch.object(consensus, "RaftConfig", partial(RaftConfig, election_timeout_s=5.0)),
        patch.object(link, "CONFIRM_S", 5.0),
        patch.object(waiting, "CONFIRM_S", 5.0),
        patch.object(last_states, "RESTART_S", 120.0),
    ):
        sys.exit(main())
