"""Gives the tests the same environment on every machine. `conftest.py` applies it.

Many variables change what svcmesh or a library does: a proxy, the time zone, the address and token
of a developer's own agent, cloud credentials. So the tests keep only the variables listed here.
"""

import os
import tempfile
import time
from fnmatch import fnmatchcase

SAVED_PREFIX = "BEFORE_TESTS_"
"""Other variables are saved under this prefix, so that pytest's workers can also restore them."""

KEPT = (
    # These locate the user's programs and libraries.
    *("PATH", "HOME", "USER", "LOGNAME", "TMPDIR", "LD_*", "DYLD_*", "PYTHONHOME", "PYTHONPATH"),
    # These control the test tools.
    *("CI", "COVERAGE_*", "HYPOTHESIS_*", "PYTEST_*", "PYTHONBREAKPOINT", "PYTHONHASHSEED"),
    *("PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX"),
    # tests/README.md explains these.
    *("CONSUL_BINARY", "SVCMESH_FAULTS", "SVCMESH_LOG", "SVCMESH_REQUIRE_PROGRAMS", "SVCMESH_SEED"),
    *("SVCMESH_HISTORY_SEEDS", "SVCMESH_UPGRADE_FROM"),
    # The Makefile and the tests pass these to the pytest processes that they start.
    *("INTEROP_SANDBOX", "MUTATION_*", "PLATFORM_TOOLS", "SANDBOX_*", f"{SAVED_PREFIX}*"),
)

FIXED = {
    "TZ": "UTC",
    "LANG": "C.UTF-8",
    # Without this, Python on macOS would use the proxy in the system settings.
    "no_proxy": "*",
    # Turn off the update checks of HashiCorp's programs, and botocore's metadata requests.
    "CHECKPOINT_DISABLE": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
}

TMPDIR_LENGTH_MAX = 12
"""Tests create Unix sockets in `tmp_path`, and a socket's path has at most 107 bytes."""


def standardize_environment():
    """Set the variables, the time zone, the umask and the temporary directory of this process."""
    for name, value in dict(os.environ).items():
        is_kept = any(fnmatchcase(name, pattern) for pattern in KEPT)
        if not is_kept and value != FIXED.get(name):
            os.environ[SAVED_PREFIX + name] = os.environ.pop(name)
    os.environ.update(FIXED)
    time.tzset()
    os.umask(0o022)

    directory = os.path.realpath(tempfile.gettempdir())
    is_suitable = len(os.fsencode(directory)) <= TMPDIR_LENGTH_MAX and " " not in directory
    if not is_suitable and os.access("/tmp", os.W_OK):
        os.environ["TMPDIR"] = tempfile.tempdir = "/tmp"


def download_environment():
    """Return the variables for a program that downloads packages, including the user's proxy."""
    current, saved = {}, {}
    for name, value in os.environ.items():
        if name.startswith(SAVED_PREFIX):
            saved[name.removeprefix(SAVED_PREFIX)] = value
        elif name not in FIXED:
            current[name] = value
    return current | saved
