"""Run the svcmesh CLI with the diagnostics for host resources disabled.

Use it for tests that expect no problems to be reported. CPU pressure, clock drift and a slow or
full disk depend on the test machine and must not fail those tests.
"""

import sys
from math import inf
from unittest.mock import patch

from cli.main import main
from svcmesh.diagnostics.detectors import agent, host

if __name__ == "__main__":
    with (
        patch.multiple(agent, SUSTAINED_MINUTES=inf, CLOCK_DRIFT_S_MAX=inf),
        patch.multiple(host, WRITE_S_MAX=inf, FREE_SHARE_MIN=0, FREE_BYTES_MIN=0),
    ):
        sys.exit(main())
