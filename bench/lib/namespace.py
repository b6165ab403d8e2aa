"""Runs a benchmark in its own network namespace, where it can cut off hosts. Needs root."""

import os
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

_MARK = "SVCMESH_BENCH_NAMESPACE"
CLIENT_GROUP = 8301
"""The group ID by which `separated` recognizes clients. Their connections may have any source."""


def enter_namespace() -> None:
    """Restart this program in a new network namespace, unless that has already happened."""
    if _MARK not in os.environ:
        # The second variable turns off Consul's update check.
        os.environ.update({_MARK: "1", "CHECKPOINT_DISABLE": "1"})
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.orig_argv[1:]])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextmanager
def separated(clients: Iterable[str], action: str) -> Iterator[None]:
    """Make nftables `drop` or `reject` gossip from `CLIENT_GROUP` to the addresses `clients`."""
    assert _MARK in os.environ
    gossip = f"ip daddr {{ {', '.join(clients)} }} meta l4proto {{ tcp, udp }} th dport 8301"
    rules = f"""table ip firewall {{
        chain output {{ type filter hook output priority 0; skgid {CLIENT_GROUP} mark set 1; }}
        chain input {{ type filter hook input priority 1; mark 1 {gossip} {action}; }}
    }}"""
    subprocess.run(["nft", rules], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip firewall"], check=True)


@contextmanager
def silenced(addresses: Iterable[str]) -> Iterator[None]:
    """Drop all packets to and from `addresses`, with nftables."""
    assert _MARK in os.environ
    listed = "{ " + ", ".join(addresses) + " }"
    rules = f"type filter hook input priority 0; ip daddr {listed} drop; ip saddr {listed} drop;"
    subprocess.run(["nft", f"table ip cut {{ chain input {{ {rules} }}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip cut"], check=True)
