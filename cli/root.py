"""The table of top-level commands, none of which is imported until it is used."""

from typing import Final

from .flags import NO_PARTITIONS
from .groups import Lazy, LazyGroup

UNKNOWN_COMMAND_STATUS: Final = 127

COMMANDS: Final = {
    "acl": Lazy(".acl", "acl", "Manage ACL tokens, policies and roles"),
    "agent": Lazy(".agent", "agent", "Run an agent"),
    "catalog": Lazy(".catalog", "catalog", "List nodes, services and datacenters"),
    "changes": Lazy(".changes", "changes", "Show recent changes in the cluster"),
    "config": Lazy(".config", "config", "Manage service mesh configuration entries"),
    "connect": Lazy(".connect.command", "connect", "Manage the service mesh"),
    "consistency": Lazy(
        ".consistency", "consistency", "Show whether the agents agree on the catalog"
    ),
    "consul-link": Lazy(".consul_link", "consul_link", "Install svcmesh under the name consul too"),
    "debug": Lazy(".debug", "debug", "Record a debugging archive for operators"),
    "doctor": Lazy(".doctor", "doctor", "Diagnose problems in the cluster"),
    "event": Lazy(".event", "event", "Send a user event"),
    "find": Lazy(".find", "find", "Search nodes, services and keys"),
    "force-leave": Lazy(".join_leave", "force_leave", "Mark a failed member as left"),
    "info": Lazy(".info", "info", "Print debugging information for operators"),
    "init": Lazy(".init", "init", "Set up this host as part of a secure cluster"),
    "intention": Lazy(".intention", "intention", "Manage service mesh intentions"),
    "join": Lazy(".join_leave", "join", "Join the agent to a cluster"),
    "join-token": Lazy(".join_token", "join_token", "Manage the tokens for adding hosts"),
    "keygen": Lazy(".keygen", "keygen", "Generate a gossip encryption key"),
    "keyring": Lazy(".keyring", "keyring", "Manage gossip encryption keys"),
    "kv": Lazy(".kv", "kv", "Read and write the KV store"),
    "leave": Lazy(".join_leave", "leave", "Leave the cluster gracefully and shut down"),
    "lock": Lazy(".lock", "lock", "Run a command while holding a lock"),
    "login": Lazy(".login", "login", "Exchange a JWT for an ACL token"),
    "logout": Lazy(".login", "logout", "Destroy an ACL token created by login"),
    "lookups": Lazy(".lookups", "lookups", "Show which clients use a service"),
    "maint": Lazy(".maint", "maint", "Control node or service maintenance mode"),
    "members": Lazy(".members", "members", "List the members of the cluster"),
    "migrate": Lazy(".migrate", "migrate", "Migrate a running Consul cluster to svcmesh"),
    "monitor": Lazy(".monitor", "monitor", "Stream logs from a running agent"),
    "operator": Lazy(".operator.command", "operator", "Manage Raft peers and autopilot"),
    "peering": Lazy(".peering", "peering", "List cluster peerings"),
    "reload": Lazy(".reload", "reload", "Reload the agent's configuration"),
    "resolve": Lazy(".resolve", "resolve", "Query the agent's DNS and explain the answer"),
    "routing": Lazy(".routing", "routing", "Manage which instances a service name returns"),
    "rtt": Lazy(".rtt", "rtt", "Estimate the round-trip time between two nodes"),
    "services": Lazy(".services", "services", "Register and deregister services"),
    "session": Lazy(".session", "session", "Manage sessions"),
    "simulate": Lazy(".simulate", "simulate", "Simulate a cluster under faults"),
    "snapshot": Lazy(".snapshot.command", "snapshot", "Save, restore and inspect server snapshots"),
    "template": Lazy(".template", "template", "Render files from services and keys"),
    "tls": Lazy(".tls", "tls", "Create certificate authorities and certificates"),
    "validate": Lazy(".validate", "validate", "Validate configuration files"),
    "version": Lazy(".version", "version", "Print the version"),
    "why": Lazy(".why", "why", "Explain the state of a node or service"),
    "watch": Lazy(".watch", "watch", "Watch for changes and run a command"),
}

UNSUPPORTED_COMMANDS: Final = {
    "exec": "svcmesh has no remote execution. Instead, run `svcmesh watch -type=event "
    "-name=NAME COMMAND` on each host, and trigger it with `svcmesh event -name=NAME`.",
    "license": "svcmesh needs no license",
    "namespace": "svcmesh has no namespaces",
    "partition": NO_PARTITIONS,
    "resource": "svcmesh has no resource API; use `svcmesh config` for config entries",
    "troubleshoot": "use `svcmesh doctor`, or `svcmesh why -from=SOURCE DESTINATION`",
}
"""Unsupported Consul commands, with the reason or an alternative."""

ROOT: Final = LazyGroup(
    "svcmesh",
    COMMANDS,
    unsupported=UNSUPPORTED_COMMANDS,
    purpose="Service discovery by gossip.",
    no_command_status=UNKNOWN_COMMAND_STATUS,
)
