"""`svcmesh acl`: manages ACL tokens, policies, roles, auth methods and binding rules."""

from typing import Final

from cli.groups import Lazy, LazyGroup

acl: Final = LazyGroup(
    "acl",
    {
        "auth-method": Lazy("cli.acl.kinds", "auth_method", "Manage auth methods"),
        "binding-rule": Lazy("cli.acl.kinds", "binding_rule", "Manage binding rules"),
        "bootstrap": Lazy("cli.acl.token", "bootstrap", "Create the first management token"),
        "check": Lazy("cli.acl.check_denied", "check", "Check a token's permissions"),
        "denied": Lazy(
            "cli.acl.check_denied", "denied", "List denied requests and the missing rules"
        ),
        "policy": Lazy("cli.acl.kinds", "policy", "Manage policies"),
        "role": Lazy("cli.acl.kinds", "role", "Manage roles"),
        "set-agent-token": Lazy(
            "cli.acl.agent_token", "set_agent_token", "Set one of the agent's tokens"
        ),
        "templated-policy": Lazy(
            "cli.acl.templates", "templated_policy", "Inspect templated policies"
        ),
        "token": Lazy("cli.acl.kinds", "token", "Manage tokens"),
        "translate-rules": Lazy(
            "cli.acl.commands", "translate", "Translate legacy (pre-1.4) Consul rules"
        ),
    },
    purpose="Manage ACL tokens, policies, roles, auth methods and binding rules.",
)
