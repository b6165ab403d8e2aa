"""Entry point for `python -m svcmesh_cli`, equivalent to the `svcmesh` console script."""

import sys

from .main import main

if __name__ == "__main__":
    sys.exit(main())
