"""Entry point for `python -m cli`, equivalent to the `svcmesh` console script."""

import sys

from cli.main import main

if __name__ == "__main__":
    sys.exit(main())
