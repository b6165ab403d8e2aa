"""Run the svcmesh CLI with longer timeouts for Raft elections and catalog write confirmations.

Use it for tests that allow no failed request. With the default timeouts, a server that stalls for a
second on a busy machine causes an election or an unconfirmed write. That is correct behavior, but
it would fail those tests.
"""

import sys
from functools import partial
from unittest.mock import patch

from cli.main import main
from svcmesh.catalog.confirmation import link, waiting
from svcmesh.raft.config import RaftConfig
from svcmesh.store.server import consensus

if __name__ == "__main__":
    with (
        patch.object(consensus, "RaftConfig", partial(RaftConfig, election_timeout_s=5.0)),
        patch.object(link, "CONFIRM_S", 5.0),
        patch.object(waiting, "CONFIRM_S", 5.0),
    ):
        sys.exit(main())
