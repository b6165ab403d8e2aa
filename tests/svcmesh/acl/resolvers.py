"""ACL settings with agent tokens, and a resolver that uses them."""

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.resolver import AclResolver
from svcmesh.config import load_config
from svcmesh.config.settings.acl import AclConfig
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support.builders import new_acl_resolver
from tests.svcmesh.api.acl_fakes import Tokens


def configured(agent: str = "", *, is_kept: bool = True) -> AclConfig:
    persistence = str(is_kept).lower()
    text = f'acl {{ enable_token_persistence = {persistence} tokens {{ agent = "{agent}" }} }}'
    return load_config({"dev": True, "hcl": [text]}, []).acl


def with_tokens(**secrets: str) -> AclConfig:
    tokens = " ".join(f'{kind} = "{secret}"' for kind, secret in secrets.items())
    return load_config({"dev": True, "hcl": [f"acl {{ tokens {{ {tokens} }} }}"]}, []).acl


def resolver_for(source: Tokens, own: dict[str, str] | None = None, **options) -> AclResolver:
    tokens = AgentTokenStore(with_tokens(**own or {}), GroupCommitter(DataDir(None)))
    return new_acl_resolver(tokens, source, node_name="n1", **options)
