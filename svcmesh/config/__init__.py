"""Agent configuration, read from files and flags in Consul's format.

`settings` declares the settings, `sources` parses files and flags, `loading` merges them, and
`resolving` validates them and computes derived values. `unsupported` lists the Consul settings that
svcmesh does not implement.
"""

from svcmesh.config.loading import load_config
from svcmesh.config.settings.agent import AgentConfig

__all__ = ["AgentConfig", "load_config"]
