"""Loads the modules that probes otherwise import on first use.

An agent whose files may be deleted while it runs does this at startup, so that its checks never
depend on those files.
"""

from importlib import import_module
from typing import Final

_NETWORK_MODULES: Final = (
    "encodings.idna",
    "svcmesh.net.tls.client",
    "svcmesh.services.probes.grpc_call",
    "svcmesh.services.probes.h2ping_exchange",
    "svcmesh.services.probes.http_exchange",
)
_COMMAND_MODULES: Final = (
    "shutil",
    "svcmesh.services.probes.docker_api",
    "svcmesh.services.probes.script_process",
)


def preload_probes(*, runs_commands: bool) -> None:
    """Import the probes' modules. `runs_commands` includes those of script and Docker checks."""
    for name in _NETWORK_MODULES + (_COMMAND_MODULES if runs_commands else ()):
        import_module(name)
