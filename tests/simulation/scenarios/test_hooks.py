"""A started agent has replaced the placeholder of every callback attribute.

Pass a callback to the constructor if you can. Where two components need each other, one starts with
a placeholder, and only this test notices if the wiring never replaces it.
"""

import gc
import re
from collections import Counter
from pathlib import Path

import pytest

import svcmesh

ROOT = Path(svcmesh.__file__).parent
CLASS_OR_HOOK = re.compile(
    r"\n(?:class (\w+)| {8}self\.([a-z]\w*)(?:: Callable\[.*\](?: \| None)? = | = lambda))"
)
NOT_IN_EVERY_AGENT = ("client", "integrations", "migration", "simulate", "testing")

OPTIONAL = {
    # Set only during a migration from Consul.
    "LanPool.on_query",
    "PauseTracker.on_paused",
    # Set only in a secondary datacenter.
    "StoredTokens.explain_missing_replica",
    # Set only on connections that require a proof. The placeholder waives nothing.
    "ServedCalls.is_proof_waived",
}
UNUSED_COUNTS = {
    # The server's WAN pool needs none of these.
    "GossipPool.on_force_leave": 1,
    "Joiner.on_explicit_join": 1,
    "Joiner.on_only_ourselves": 1,
    "Joiner.on_step": 1,
    # The client's calls, and the server's calls to its peers, go only to local servers.
    "KeepaliveMonitor.is_local_token": 2,
    # Only a server records which peers are alive, and only for its LAN pool.
    "PoolState.presence": 3,
}
"""How many instances keep a placeholder on purpose."""


def declared_hooks():
    """Return the names of the public callback attributes, by module and class name."""
    hooks = {}
    for path in ROOT.rglob("*.py"):
        parts = path.relative_to(ROOT.parent).with_suffix("").parts
        if parts[1] in NOT_IN_EVERY_AGENT:
            continue
        for class_name, attribute in CLASS_OR_HOOK.findall(path.read_text()):
            if class_name:
                owner = ".".join(parts), class_name
            else:
                hooks.setdefault(owner, []).append(attribute)
    return hooks


def is_placeholder(callback, owner):
    is_own_lambda = getattr(callback, "__qualname__", "").startswith(f"{owner.__name__}.__init__.")
    return is_own_lambda or callback in (None, str, tuple)


def count_placeholders(hooks):
    gc.unfreeze()  # `get_objects` omits frozen objects.
    gc.collect()
    return Counter(
        f"{owner.__name__}.{attribute}"
        for instance in gc.get_objects()
        for owner in [type(instance)]
        for attribute in hooks.get((owner.__module__, owner.__name__), ())
        if is_placeholder(getattr(instance, attribute), owner)
    )


@pytest.mark.slow
def test_started_server_and_client_have_replaced_their_placeholder_callbacks(cluster):
    hooks = declared_hooks()
    of_earlier_agents = count_placeholders(hooks)
    cluster.start("s1 c1", secure=True)
    placeholders = count_placeholders(hooks) - of_earlier_agents
    for name in OPTIONAL:
        del placeholders[name]
    assert placeholders == UNUSED_COUNTS
