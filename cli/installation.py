"""Detects an environment that mixes the files of two releases.

The distributions `svcmesh` and `svcmesh-client` both contain the package `svcmesh.client` and the
modules that it imports. pip lets the second one overwrite those files without a warning.
"""

import os
from pathlib import Path

from .errors import CommandError


def require_one_release(site_packages: Path) -> None:
    """Raise `CommandError` if the directory has both distributions, in different versions."""
    try:
        # Importing `importlib.metadata` would slow down every command.
        names = os.listdir(site_packages)
    except OSError:
        return  # The code runs from an archive, which pip does not install into.
    versions = dict(
        name.removesuffix(".dist-info").split("-", 1)
        for name in names
        if name.startswith(("svcmesh-", "svcmesh_client-")) and name.endswith(".dist-info")
    )
    if len(set(versions.values())) > 1:
        raise CommandError(
            "Error: svcmesh and svcmesh-client are installed in different versions "
            f"({versions['svcmesh']} and {versions['svcmesh_client']}), and have overwritten each "
            "other's files. Uninstall both, and install only svcmesh, which includes the client."
        )
