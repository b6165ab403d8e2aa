"""`svcmesh migrate`: migrates a running Consul cluster to svcmesh, one host at a time."""

from typing import Final

from ...groups import Lazy, LazyGroup

migrate: Final = LazyGroup(
    "migrate",
    {
        "check": Lazy(".migrate.check", "check", "Check whether this host can be migrated"),
        "host": Lazy(".migrate.host", "host", "Replace this host's Consul agent with svcmesh"),
        "status": Lazy(".migrate.status", "status", "Show the progress of the migration"),
        "store": Lazy(".migrate.store", "store", "Cut over from Consul's store to svcmesh's"),
    },
    purpose="Migrate a running Consul cluster to svcmesh.",
)
