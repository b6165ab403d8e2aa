"""`svcmesh acl`: tokens, what they may do, and who gets them by logging in."""

from typing import Final

from cli.groups import Lazy, LazyGroup

acl: Final = LazyGroup(
    "acl",
    {
        "auth-method": Lazy("cli.acl.kinds", "auth_method", "Look after who may log in"),
        "binding-rule": Lazy("cli.acl.kinds", "binding_rule", "Look after what logins get"),
        "bootstrap": Lazy("cli.acl.token", "bootstrap", "Make the first management token"),
        "check": Lazy(
            "cli.acl.check_denied", "check", "Say whether a token may do something, and why"
        ),
        "denied": Lazy(
            "cli.acl.check_denied", "denied", "List what would be refused, and the rules"
        ),
        "policy": Lazy("cli.acl.kinds", "policy", "Look after rules under a name"),
        "role": Lazy("cli.acl.kinds", "role", "Look after policies and identities under a name"),
        "set-agent-token": Lazy(
            "cli.acl.agent_token", "set_agent_token", "Give an agent one of its own tokens"
        ),
        "token": Lazy("cli.acl.kinds", "token", "Look after tokens"),
        "translate-rules": Lazy(
            "cli.acl.commands", "translate", "Rewrite rules from before Consul 1.4"
        ),
    },
    purpose="Look after tokens, and what they may do.",
)
