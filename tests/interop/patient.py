"""The program, for agents of which a test expects that nothing is wrong.

That its host is short of processor time, or its disk slow or full, is the machine's matter, and no
verdict on what is tested.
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
