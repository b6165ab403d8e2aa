"""Summarizes a member list in one step."""

from collections.abc import Iterable

from gossip.serf.events import Member
from svcmesh.diagnostics.member_summary import MemberSummary, summarize_members


def summarize(members: Iterable[Member]) -> MemberSummary:
    """Run `summarize_members` to completion."""
    steps = summarize_members(members)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: MemberSummary = end.value
            return found
