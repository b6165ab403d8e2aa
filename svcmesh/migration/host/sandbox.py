"""Finds the parts of a host's configuration that svcmesh's systemd sandbox can break.

Consul's unit usually has no sandbox. The rules here mirror `packaging/debian/svcmesh.service`.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.net.http.listeners import UnixAddress
from svcmesh.services.definitions.checks import CheckDefinition
from svcmesh.services.definitions.watches import ScriptHandler
from svcmesh.services.probes.docker import DockerProbe
from svcmesh.services.probes.script import ScriptProbe

DROP_IN: Final = "/usr/share/svcmesh/script-checks.conf"
HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 -- only compared
WRITABLE: Final = ("/var/lib/svcmesh", "/var/log/svcmesh", "/run/svcmesh", "/var/run/svcmesh")
UNPRIVILEGED_PORT_MIN: Final = 1024


def sandbox_risks(config: AgentConfig, registered: Iterable[CheckDefinition]) -> Iterator[str]:
    """Yield warnings about programs, paths and ports that may fail in the systemd sandbox.

    `registered` are the checks that were registered through the HTTP API.
    """
    of_services = (check for service in config.services for check in service.checks)
    yield from _programs(config, [*config.checks, *of_services, *registered])
    yield from _paths(config)
    for name in ("dns", "http", "https", "grpc", "grpc_tls", "serf_lan", "serf_wan", "server"):
        if 0 < (port := getattr(config.ports, name)) < UNPRIVILEGED_PORT_MIN:
            yield (
                f"ports.{name}: to bind port {port}, set AmbientCapabilities and "
                "CapabilityBoundingSet to CAP_NET_BIND_SERVICE in a drop-in"
            )


def _programs(config: AgentConfig, checks: list[CheckDefinition]) -> Iterator[str]:
    programs = [f'check "{check.id}"' for check in checks if isinstance(check.source, ScriptProbe)]
    programs += [
        f'watch handler "{watch.handler.args[0]}"'
        for watch in config.watches
        if isinstance(watch.handler, ScriptHandler)
    ]
    if programs:
        yield (
            f"{', '.join(programs)}: programs run as the user svcmesh. They cannot see other "
            "users' processes, /home or the host's /tmp, or use ping, unless you install "
            f"the drop-in {DROP_IN}. Using sudo or writing to other directories needs more "
            "settings, and new files are private: see docs/reference/packaging.md"
        )
    if docker := [
        f'check "{check.id}"' for check in checks if isinstance(check.source, DockerProbe)
    ]:
        yield (
            f"{', '.join(docker)}: the user svcmesh needs access to the Docker socket. Set "
            "SupplementaryGroups=docker in a drop-in"
        )


def _paths(config: AgentConfig) -> Iterator[str]:
    written = [("log_file", config.log_file), ("pid_file", config.pid_file)]
    written += [
        ("addresses.http", listener.path)
        for listener in http_listeners(config)
        if isinstance(listener, UnixAddress)
    ]
    for name, path in written:
        if path and not _is_under(path, WRITABLE):
            yield (
                f"{name}: the agent cannot create {path} on the host. Use /run/svcmesh or "
                "/var/log/svcmesh, or add the directory to ReadWritePaths in a drop-in"
            )
    tls = config.tls
    read = {
        path: name
        for files in (tls.internal_rpc, tls.https, tls.grpc)
        for name in ("ca_file", "ca_path", "cert_file", "key_file")
        if (path := getattr(files, name))
    }
    for path, name in read.items():
        if _is_under(path, HIDDEN):
            yield f"{name}: {path} is hidden from the agent. Move it to /etc/svcmesh.d"


def _is_under(path: str | Path, directories: Iterable[str]) -> bool:
    return any(map(Path(path).is_relative_to, directories))
