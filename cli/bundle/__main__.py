"""The bundle's entry point. Its arguments are the launcher's path, then those of svcmesh."""

import atexit
import os
import sys
from contextlib import suppress
from pathlib import Path

from .copies import is_damaged_copy, lock_if_copy
from .environment import restore_environment

status: int | None = None


@atexit.register
def _exit_without_teardown() -> None:
    """End the process without freeing each module, which would add 7% to a short command.

    This handler is registered first, so it runs after all others, and after threads are joined.
    """
    if status is not None:
        # If the output cannot be written, Python's normal exit reports that.
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(status)


restore_environment()
lock_if_copy(Path(sys.prefix))
# Commands that name this program, such as `consul-link`, need the launcher and not this module.
sys.argv[:2] = [os.path.abspath(sys.argv[1])]
try:
    from ..main import main

    status = main()
except Exception as error:
    if not is_damaged_copy(Path(sys.prefix), error):
        raise
    sys.exit(f"svcmesh: {error}. Delete {sys.prefix}, so that the next run unpacks it again.")
sys.exit(status)
