"""The table of top-level commands, none of which is imported until it is used."""

from typing import Final

from .flags import NO_PARTITIONS
from .groups import Lazy, RootGroup

PURPOSE: Final = """\
svcmesh is a Consul-compatible service discovery system. An agent runs on every
host, checks the health of its services, and answers DNS and HTTP queries for
the whole cluster. Most commands talk to the agent on this host.

To try it, run `svcmesh agent -dev`, then `svcmesh members` in another terminal."""

EPILOG: Final = """\
Flags and examples:  svcmesh <command> -help
Shell completion:    svcmesh -autocomplete-install
Tutorial:            docs/start/tutorial.md"""

COMMANDS: Final = {
    "Everyday commands": {
        "agent": Lazy(".agent", "agent", "Run an agent, the process that runs on every host"),
        "init": Lazy(".init", "init", "Set up this host as part of a secure cluster"),
        "join": Lazy(".join_leave", "join", "Join the agent to a cluster"),
        "members": Lazy(".members", "members", "List the members of the cluster"),
        "services": Lazy(".services", "services", "Register and deregister services"),
        "doctor": Lazy(".doctor", "doctor", "Diagnose problems in the cluster"),
        "catalog": Lazy(".catalog", "catalog", "List nodes, services and datacenters"),
        "why": Lazy(".explain.why", "why", "Explain why a service or node is up or down"),
        "maint": Lazy(".maint", "maint", "Take a service or node out of DNS for maintenance"),
        "kv": Lazy(".kv", "kv", "Read and write the KV store"),
    },
    "Troubleshooting": {
        "changes": Lazy(".changes", "changes", "Show recent changes in the cluster"),
        "resolve": Lazy(
            ".explain.resolve", "resolve", "Query the agent's DNS and explain the answer"
        ),
        "lookups": Lazy(".lookups", "lookups", "Show which clients use a service"),
        "find": Lazy(".find", "find", "Search nodes, services and keys"),
        "monitor": Lazy(".monitor", "monitor", "Stream logs from a running agent"),
        "consistency": Lazy(
            ".consistency", "consistency", "Show whether the agents agree on the catalog"
        ),
        "rtt": Lazy(".rtt", "rtt", "Estimate the round-trip time between two nodes"),
        "info": Lazy(".info", "info", "Show the agent's statistics"),
        "debug": Lazy(".debug", "debug", "Record an archive for a bug report"),
    },
    "Traffic and service mesh": {
        "routing": Lazy(".routing", "routing", "Manage which instances a service name returns"),
        "intention": Lazy(".intention", "intention", "Allow or deny connections between services"),
        "connect": Lazy(
            ".connect.command", "connect", "Run sidecar proxies and manage the mesh CA"
        ),
        "config": Lazy(".config", "config", "Manage service mesh configuration entries"),
    },
    "Automation": {
        "template": Lazy(".template", "template", "Render files from services and keys"),
        "watch": Lazy(".watch", "watch", "Watch for changes and run a command"),
        "lock": Lazy(".lock", "lock", "Run a command while holding a lock"),
        "session": Lazy(".session", "session", "Manage the sessions that hold locks"),
        "event": Lazy(".event", "event", "Send a user event"),
    },
    "Cluster operations": {
        "leave": Lazy(".join_leave", "leave", "Leave the cluster and stop the agent"),
        "force-leave": Lazy(".join_leave", "force_leave", "Mark a failed member as left"),
        "reload": Lazy(".reload", "reload", "Reload the agent's configuration"),
        "validate": Lazy(".validate", "validate", "Validate configuration files"),
        "snapshot": Lazy(
            ".snapshot.command", "snapshot", "Save, restore and inspect server snapshots"
        ),
        "operator": Lazy(".operator.command", "operator", "Manage Raft peers and autopilot"),
    },
    "Security": {
        "join-token": Lazy(".join_token", "join_token", "Manage the tokens for adding hosts"),
        "acl": Lazy(".acl", "acl", "Manage ACL tokens, policies and roles"),
        "login": Lazy(".login", "login", "Exchange a JWT for an ACL token"),
        "logout": Lazy(".login", "logout", "Destroy an ACL token created by login"),
        "keygen": Lazy(".keygen", "keygen", "Generate a gossip encryption key"),
        "keyring": Lazy(".keyring", "keyring", "Manage gossip encryption keys"),
        "tls": Lazy(".tls", "tls", "Create certificate authorities and certificates"),
    },
    "Migration and other tools": {
        "migrate": Lazy(".migrate", "migrate", "Migrate a running Consul cluster to svcmesh"),
        "consul-link": Lazy(
            ".consul_link", "consul_link", "Install svcmesh under the name consul too"
        ),
        "simulate": Lazy(".simulate", "simulate", "Simulate a cluster under faults"),
        "peering": Lazy(".peering", "peering", "List cluster peerings"),
        "version": Lazy(".version", "version", "Print the version"),
    },
}
"""The commands under the headings of the help, each with the most common first."""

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

ALTERNATIVES: Final = {
    "completion": "-autocomplete-install",
    "deregister": "services deregister",
    "dig": "resolve",
    "health": "doctor",
    "list": "catalog services",
    "logs": "monitor",
    "nodes": "catalog nodes",
    "register": "services register",
    "run": "agent",
    "start": "agent",
    "status": "doctor",
    "stop": "leave",
}
"""Names that users know from other programs, with the command to suggest."""

ROOT: Final = RootGroup(
    "svcmesh",
    COMMANDS,
    purpose=PURPOSE,
    epilog=EPILOG,
    unsupported=UNSUPPORTED_COMMANDS,
    alternatives=ALTERNATIVES,
)
