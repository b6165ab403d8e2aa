"""The versions of other programs that the agent reports to its clients."""

from typing import Final

CONSUL_VERSION: Final = "1.17.0"
"""The Consul release whose API svcmesh implements. Nomad and consul-esm select features by it."""

ENVOY_VERSIONS: Final = ("1.40.2",)
"""Tested Envoy releases, newest first. Nomad runs the container image of the first one."""


def reported_version(svcmesh_version: str) -> str:
    """Return the Consul version, with the svcmesh version as its build metadata."""
    return f"{CONSUL_VERSION}+svcmesh.{svcmesh_version}"
