"""Inspects the Consul agent of a host that has no svcmesh configuration yet."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.validation import ValidationReport, validate_files
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.api_connection import TlsFiles

from ...client import Client, Json, NotFoundError, access_from_flags
from ...errors import ApiError, CommandError
from .host_context import (
    SERVER_TIMEOUT_S,
    agent_address,
    probe_server,
)

_NO_FEATURE: Final = re.compile("ACL support disabled|invalid config entry kind")

DEFAULT_DATA_DIR: Final = Path("/opt/consul")
HTTP_PORT: Final = 8500
HTTPS_PORT: Final = 8501


def examine_files(
    paths: Sequence[Path], data_dir: object, flags: Iterable[str]
) -> ValidationReport:
    """Validate Consul's configuration files as a svcmesh configuration.

    `data_dir` and `flags`, the Consul agent's command-line settings as HCL lines, are applied
    first, so the files override them.

    Raises:
        CommandError: A file cannot be read.
    """
    try:
        before = "\n".join([f"data_dir = {json.dumps(str(data_dir))}", *flags])
        return validate_files(paths, before=before)
    except ConfigError as error:
        raise CommandError(str(error)) from None


def query_agent(config: AgentConfig | None, http: Mapping[str, object]) -> tuple[Client, Json]:
    """Return a client for this host's Consul agent, and the agent's `DebugConfig`.

    Raises:
        ApiError: The agent is unreachable or denies the token.
        CommandError: The flags are invalid, or the agent is already a svcmesh agent.
    """
    address = http.get("http_addr")
    if not address and config is not None:
        address = agent_address(config)
    agent = Client(access_from_flags({**http, "http_addr": address}))
    agent_self = agent.read("/v1/agent/self", timeout_s=SERVER_TIMEOUT_S).value
    if "svcmesh" in agent_self.get("Member", {}).get("Tags", {}):
        raise CommandError("A svcmesh agent is already running on this host")
    return agent, agent_self.get("DebugConfig") or {}


def read_list(agent: Client, path: str, errors: list[str]) -> list[Json]:
    """Read a list from the Consul agent. If that fails, add to `errors` and return an empty list.

    It is no error if Consul lacks the feature, because it is too old or has ACLs disabled.
    """
    try:
        return [*(agent.get(path) or ())]
    except NotFoundError:
        pass
    except ApiError as error:
        if not _NO_FEATURE.search(str(error)):
            errors.append(f"{path} was not checked: {error}")
    return []


def probe_servers(agent: Client, debug: Json, tls: TlsFiles, errors: list[str]) -> dict[str, str]:
    """Return {address: error, or "" if reachable} for each Consul server, trying HTTPS first.

    An unreachable server is named with the local agent's port, which it most likely uses too.
    """
    found = {}
    own_http, own_https = ("", debug.get("HTTPPort", 0)), ("https://", debug.get("HTTPSPort", 0))
    ports = [own_https, ("https://", HTTPS_PORT), own_http, ("", HTTP_PORT)]
    likeliest = next(pair for pair in (own_http, own_https, ("", HTTP_PORT)) if pair[1] > 0)
    for server in read_list(agent, "/v1/catalog/service/consul", errors):
        failures = {}
        for scheme, port in dict.fromkeys(pair for pair in ports if pair[1] > 0):
            address = scheme + join_host_port(server["Address"], port)
            if (reason := probe_server(address, tls)) is None:
                found[address] = ""
                break
            failures[scheme, port] = address, reason
        else:
            address, reason = failures[likeliest]
            found[address] = f"cannot reach this Consul server's HTTP API: {reason}"
    return found
