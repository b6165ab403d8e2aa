"""What the catalog needs to know about its own agent at startup."""

from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct


class LocalNode(Struct, frozen=True):
    """The local node's identity and the initial state of its catalog."""

    name: str
    id: str
    datacenter: str
    epoch: int
    """Identifies this run of the agent; higher than the epoch of any earlier run."""
    index_start: int
    """The initial blocking query index."""
    expects_peers: bool
    """Whether the agent expects to sync the catalog from other agents."""
    known: Sequence[str] = ()
    """Names of the peers known before the last restart."""
    servers: Sequence[str] = ()
    """The names in `known` that are or may be servers."""
    directory: Path | None = None
    """Directory in which to persist external records. None keeps them in memory only."""
    is_server: bool = True
    selected_cluster: str = ""
    """The ID of the cluster that a client agent last used, for journals that do not name one."""
    has_run_before: bool = False
    """Whether an earlier run has used `directory`."""
