"""The asyncio driver, which connects the sans-I/O state machines to real sockets."""

from gossip.driver.joins import JoinResult
from gossip.driver.keys import KeyReport
from gossip.driver.loop_monitor import LoopMonitor, WatchedEventLoop
from gossip.driver.queries import QueryAnswer, QueryCall
from gossip.driver.runtime import Gossip
from gossip.driver.streams import Ending

__all__ = [
    "Ending",
    "Gossip",
    "JoinResult",
    "KeyReport",
    "LoopMonitor",
    "QueryAnswer",
    "QueryCall",
    "WatchedEventLoop",
]
