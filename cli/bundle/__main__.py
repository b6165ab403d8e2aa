"""The bundle's entry point. Its arguments are the launcher's path, then those of svcmesh."""

import os
import sys
from pathlib import Path

from ..main import main
from .copies import lock_if_copy
from .environment import restore_environment

restore_environment()
lock_if_copy(Path(sys.prefix))
# Commands that name this program, such as `consul-link`, need the launcher and not this module.
sys.argv[:2] = [os.path.abspath(sys.argv[1])]
sys.exit(main())
