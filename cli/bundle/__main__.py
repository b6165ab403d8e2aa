"""The bundle's entry point. Its arguments are the launcher's path, then those of svcmesh."""

import gc
import os
import sys

# Imports create only long-lived objects. Collecting them would add a tenth to a short command.
gc.disable()
from pathlib import Path  # noqa: E402

from ..main import main  # noqa: E402
from .copies import lock_if_copy  # noqa: E402
from .environment import restore_environment  # noqa: E402

gc.freeze()
gc.enable()

restore_environment()
lock_if_copy(Path(sys.prefix))
# Commands that name this program, such as `consul-link`, need the launcher and not this module.
sys.argv[:2] = [os.path.abspath(sys.argv[1])]
status = main()
# This spares the interpreter's shutdown from traversing the objects that the command created.
gc.freeze()
sys.exit(status)
