"""Replaces this process with Envoy."""

import errno
import json
import os
import re
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from svcmesh.lib.files import CONFIG_FILE, read_limited
from svcmesh.lib.golang.formats import os_reason

from ...client import Json
from ...errors import CommandError
from ...output import echo

TESTED_MINORS: Final = range(36, 41)
POLL_S: Final = 0.01
DEFAULT_ARGUMENTS: Final = (
    # A new denial must also close the connections that are already open.
    (("--drain-time-s", "2"), ()),
    (("--drain-strategy", "immediate"), ()),
    # Several Envoys on one host would compete for the hot restart socket.
    (
        ("--disable-hot-restart",),
        ("--restart-epoch", "--hot-restart-version", "--parent-shutdown-time-s"),
    ),
    (("--log-level", "warning"), ("-l",)),
)
"""Envoy's default arguments, each with the other options that also override it."""


def check_version(version: str) -> None:
    """Print a warning if svcmesh has not been tested with this version of Envoy.

    Raises:
        CommandError: `version` does not have the form `1.MINOR` or `1.MINOR.PATCH`.
    """
    found = re.fullmatch(r"v?1\.(\d{1,4})(\..*)?", version)
    if found is None:
        raise CommandError(f"-envoy-version: expected a version such as 1.40.2, got {version!r}")
    if int(found[1]) not in TESTED_MINORS:
        tested = f"1.{TESTED_MINORS[0]} to 1.{TESTED_MINORS[-1]}"
        echo(f"Warning: svcmesh is tested with Envoy {tested}, not {version}", err=True)


def envoy_arguments(given: Sequence[str]) -> list[str]:
    """Return Envoy's arguments: the defaults that `given` does not override, then `given`.

    Overridden defaults are omitted because Envoy rejects a repeated option.
    """
    options = {argument.partition(" ")[0] for argument in given}
    arguments = list[str]()
    for default, replacements in DEFAULT_ARGUMENTS:
        if options.isdisjoint((default[0], *replacements)):
            arguments += default
    return [*arguments, *given]


def run_envoy(program: str, bootstrap: Json, arguments: Sequence[str]) -> NoReturn:
    """Execute Envoy. The bootstrap may contain an ACL token, so it is passed through a pipe.

    Raises:
        CommandError: Envoy cannot be started.
    """
    try:
        directory = Path(tempfile.mkdtemp(prefix="svcmesh-envoy-"))
    except OSError as error:
        text = f"Error creating a temporary directory for the bootstrap: {error.strerror}"
        raise CommandError(f"{text}. Set TMPDIR to a writable directory") from None
    pipe = directory / "bootstrap.json"
    os.mkfifo(pipe, 0o600)
    envoy_pid = os.getpid()
    if os.fork() == 0:
        try:
            _feed(pipe, json.dumps(bootstrap), envoy_pid)
        finally:
            pipe.unlink(missing_ok=True)
            directory.rmdir()
            os._exit(0)
    command = [program, "--config-path", str(pipe), *envoy_arguments(arguments)]
    try:
        os.execvp(program, command)  # noqa: S606 -- the user chose the program
    except OSError as error:
        # Release the child that is waiting to write.
        read_limited(pipe, CONFIG_FILE)
        text = f"{program}: {os_reason(error)}. Install Envoy, or set its path with -envoy-binary"
        raise CommandError(text) from None


def _feed(pipe: Path, content: str, envoy_pid: int) -> None:
    """Write `content` once Envoy opens the pipe, unless Envoy exits first (on a bad argument)."""
    while os.getppid() == envoy_pid:
        try:
            fd = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            time.sleep(POLL_S)
            continue
        os.set_blocking(fd, True)
        with open(fd, "w", encoding="utf-8") as file:
            file.write(content)
        return
