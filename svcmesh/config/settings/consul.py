"""The cluster of Consul's that this agent lives in, until all of it is svcmesh's."""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from msgspec import Struct

from svcmesh.config.setting import STRINGS, S, setting
from svcmesh.config.values import Kind
from svcmesh.lib.golang.formats import join_host_port


class ConsulAddress(Struct, frozen=True):
    """Where an agent of Consul's answers by HTTP."""

    host: str
    port: int
    has_tls: bool = False

    def __str__(self) -> str:
        """Its URL, without a path."""
        return f"http{'s' if self.has_tls else ''}://{join_host_port(self.host, self.port)}"


# Tables: what belongs to one setting stays together.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class ConsulConfig:
    """Whom a guest in Consul's cluster asks. Consul has no such settings."""

    servers: tuple[ConsulAddress, ...] = setting("consul.servers", STRINGS, (),
        doc="This agent lives in the cluster of these servers of Consul's, as one of its own "
            "clients would. `HOST:PORT`, or a URL with http:// or https://; the latter takes "
            "ca_file, cert_file and key_file.")
    data_dir: Path | None = setting("consul.data_dir", S, "",
        doc="Folder of the Consul agent whose place this one takes, with its node id, services, "
            "checks and tokens. It is only read.")
    token: str = setting("consul.token", S, "", is_secret=True,
        doc="Token of what this agent asks of Consul by itself. Default: acl.tokens.agent.")
    datacenters: Mapping[str, tuple[ConsulAddress, ...]] = setting(
        "consul.datacenters", Kind.STRINGS_MAP, {},
        doc="Other data centers that are still Consul's, each with a list of its servers as in "
            "consul.servers.")

    # fmt: on

    @property
    def uses_tls(self) -> bool:
        """Whether anybody is asked by HTTPS."""
        return any(one.has_tls for one in chain(self.servers, *self.datacenters.values()))

    @property
    def is_guest(self) -> bool:
        """Whether this agent lives in a cluster of Consul's, or did before its store moved."""
        return bool(self.servers)
