"""Inspects the Consul agent of a host that has no svcmesh configuration yet."""

import asyncio
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from gossip.serf.events import MemberStatus
from svcmesh.cluster.common.tags import is_consul_server, is_server
from svcmesh.config import AgentConfig
from svcmesh.config.consul import parse_addresses
from svcmesh.config.net_settings import tls_settings
from svcmesh.config.validation import ValidationReport, validate_files
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.host.protections import Settings
from svcmesh.net.tls.contexts import TlsMaterial

from ...client import Client, Json, NotFoundError, access_from_flags
from ...errors import ApiError, CommandError
from .host_context import SERVER_TIMEOUT_S, agent_address, probe_server, tls_files
from .status import parse_member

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


def probe_servers(
    agent: Client, debug: Json, config: AgentConfig | None, errors: list[str]
) -> dict[str, str]:
    """Return {address: error, or "" if reachable} for each Consul server.

    HTTPS is tried first if `config`, the Consul agent's configuration, has a CA to verify it with.
    An unreachable server is named with the local agent's port, which it most likely uses too.
    """
    found, tls = {}, tls_files(config)
    own_http, own_https = ("", debug.get("HTTPPort", 0)), ("https://", debug.get("HTTPSPort", 0))
    secure, plain = [own_https, ("https://", HTTPS_PORT)], [own_http, ("", HTTP_PORT)]
    files = None if config is None else config.tls.internal_rpc
    ports = secure + plain if files and (files.ca_file or files.ca_path) else plain + secure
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


def count_svcmesh_servers(members: Iterable[Json]) -> int:
    """Return the number of live svcmesh servers in the response of `/v1/agent/members`."""
    live = (one.tags for one in map(parse_member, members) if one.status is MemberStatus.ALIVE)
    return sum(is_server(tags) and not is_consul_server(tags) for tags in live)


def leader_settings(
    config: AgentConfig, servers: Sequence[str], http: Mapping[str, object]
) -> Settings:
    """Return the `DebugConfig` of the Consul leader, using the TLS settings of `config`.

    Raises:
        SvcmeshError: The leader cannot be queried with the operator's token.
    """
    addresses = parse_addresses(servers, at="consul.servers")
    rules, token = TlsMaterial(tls_settings(config)).consul_policy, access_from_flags(http).token

    async def query() -> Settings:
        consul = ConsulCluster(addresses, rules=rules, datacenter=config.datacenter, token=token)
        with closing(consul):
            await consul.find_servers()
            return consul.leader_settings

    return asyncio.run(query())
