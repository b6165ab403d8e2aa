"""`svcmesh acl`: manages ACL tokens, policies, roles, auth methods and binding rules."""

from typing import Final

from ...groups import Lazy, LazyGroup

acl: Final = LazyGroup(
    "acl",
    {
        "auth-method": Lazy(".acl.kinds", "auth_method", "Manage auth methods"),
        "binding-rule": Lazy(".acl.kinds", "binding_rule", "Manage binding rules"),
        "bootstrap": Lazy(".acl.token", "bootstrap", "Create the first management token"),
        "check": Lazy(".acl.check_denied", "check", "Check a token's permissions"),
        "denied": Lazy(".acl.check_denied", "denied", "List denied requests and the missing rules"),
        "policy": Lazy(".acl.kinds", "policy", "Manage policies"),
        "role": Lazy(".acl.kinds", "role", "Manage roles"),
        "set-agent-token": Lazy(
            ".acl.agent_token", "set_agent_token", "Set one of the agent's tokens"
        ),
        "templated-policy": Lazy(
            ".acl.templates", "templated_policy", "Inspect templated policies"
        ),
        "token": Lazy(".acl.kinds", "token", "Manage tokens"),
        "translate-rules": Lazy(
            ".acl.commands", "translate", "Translate legacy (pre-1.4) Consul rules"
        ),
    },
    purpose="Manage ACL tokens, policies, roles, auth methods and binding rules.",
)
