"""Settings for coexistence mode, in which the agent runs in a cluster of Consul servers."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from msgspec import Struct

from svcmesh.config.setting import STRINGS, S, setting
from svcmesh.config.values import Kind
from svcmesh.lib.golang.formats import join_host_port


class ConsulAddress(Struct, frozen=True):
    """The HTTP(S) address of a Consul agent."""

    host: str
    port: int
    has_tls: bool = False

    def __str__(self) -> str:
        """Return the base URL."""
        return f"http{'s' if self.has_tls else ''}://{join_host_port(self.host, self.port)}"


# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class ConsulConfig:
    """The `consul` block, which enables coexistence mode. It is specific to svcmesh."""

    servers: tuple[ConsulAddress, ...] = setting("consul.servers", STRINGS, (),
        doc="Consul servers whose cluster this agent joins like a Consul client agent (coexistence "
            "mode). Each is `HOST:PORT` or an http:// or https:// URL. HTTPS uses ca_file, "
            "cert_file and key_file.")
    data_dir: Path | None = setting("consul.data_dir", S, "",
        doc="Data directory of the Consul agent that this agent replaces. Its node ID, services, "
            "checks and tokens are imported. The directory is not modified.")
    token: str = setting("consul.token", S, "", is_secret=True,
        doc="Token for this agent's own requests to Consul. Default: acl.tokens.agent.")
    datacenters: Mapping[str, tuple[ConsulAddress, ...]] = setting(
        "consul.datacenters", Kind.STRINGS_MAP, {},
        doc="Other datacenters that still run Consul, each with a list of servers in the format of "
            "consul.servers.")

    # fmt: on

    @property
    def uses_tls(self) -> bool:
        """Whether any Consul server is contacted over HTTPS."""
        return any(server.has_tls for server in chain(self.servers, *self.datacenters.values()))

    @property
    def is_coexisting(self) -> bool:
        """Whether coexistence mode is configured. Remains true after the store cutover."""
        return bool(self.servers)
