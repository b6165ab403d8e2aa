import os
import select
import subprocess

import pytest

from cli.bundle.pidfd import pidfd_open
from tests.support.kernel_features import needs_pidfd
from tests.support.patience import DEADLINE_S


@needs_pidfd
def test_descriptor_becomes_readable_when_the_process_exits():
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child,
        os.fdopen(pidfd_open(child.pid), "rb", buffering=0) as descriptor,
    ):
        assert select.select([descriptor], [], [], 0)[0] == []
        child.stdin.close()
        assert select.select([descriptor], [], [], DEADLINE_S)[0] == [descriptor]
    with pytest.raises(ProcessLookupError):
        pidfd_open(child.pid)
