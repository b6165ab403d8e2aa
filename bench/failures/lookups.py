"""Repeats DNS lookups during a failure, and finds the answer on which they settle.

No answer is expected, so both programs are measured in the same way, whatever they do.
"""

import statistics
import struct
import time
from collections import Counter
from dataclasses import dataclass
from multiprocessing.pool import ThreadPool

from dnslib import RCODE, DNSRecord

from bench.lib.agents import Agent, wait_for

TIMEOUT_S = 5.0
"""As in glibc's resolver."""
PAUSE_S_MIN, PAUSE_SHARE = 0.02, 0.03
"""The pause between lookups is this share of the time since the failure, which limits the load."""
SETTLED_SHARE = 0.9
"""An answer has not settled if it changes after this share of the observation."""
ERROR, STALE = "error", "stale"


@dataclass(frozen=True)
class Lookup:
    """A row of the table: `viewers` resolve `name`, and can use only the instances on `usable`."""

    title: str
    name: str
    viewers: list[Agent]
    usable: list[Agent]

    def wait_for_instances(self, hosts: list[Agent]) -> None:
        expected = {host.address for host in hosts}
        for viewer in self.viewers:
            wait_for(lambda agent: agent.addresses(self.name) == expected, viewer)

    def ask(self, viewer: Agent) -> str:
        """Return the kind of answer. The query uses TCP, so that it gets all instances."""
        question = DNSRecord.question(self.name)
        try:
            packet = question.send(viewer.address, 8600, tcp=True, timeout=TIMEOUT_S)
        except OSError, struct.error:  # dnslib raises the latter if the connection closes.
            return ERROR
        response = DNSRecord.parse(packet)
        if not response.rr:
            code = response.header.rcode
            return ERROR if code == RCODE.SERVFAIL else RCODE[code]
        returned = {str(record.rdata) for record in response.rr}
        usable = {agent.address for agent in self.usable}
        if returned - usable:
            return STALE
        return "correct" if returned == usable else "incomplete"


@dataclass(frozen=True)
class Outcome:
    answer: str
    after_s: float
    """The time from the failure until the answer last changed."""


def follow(lookup: Lookup, viewer: Agent, began_at: float, duration_s: float) -> Outcome:
    outcome = Outcome("", 0.0)
    while (sent_s := time.monotonic() - began_at) < duration_s:
        answer = lookup.ask(viewer)
        if not outcome.answer and answer in (ERROR, STALE):
            outcome = Outcome(answer, 0.0)
        elif answer != outcome.answer:
            # An error counts from its query, so that the timeout is not part of the figure.
            outcome = Outcome(answer, sent_s if answer == ERROR else time.monotonic() - began_at)
        time.sleep(max(PAUSE_S_MIN, PAUSE_SHARE * sent_s))
    return outcome


def observe(*lookups: Lookup, duration_s: float) -> dict[str, Outcome]:
    """Repeat the lookups from now on. Return each one's outcome on its slowest viewer, by title."""
    began_at = time.monotonic()
    with ThreadPool(sum(len(lookup.viewers) for lookup in lookups)) as threads:
        pending = {
            lookup.title: threads.starmap_async(
                follow, [(lookup, viewer, began_at, duration_s) for viewer in lookup.viewers]
            )
            for lookup in lookups
        }
        return {title: slowest(outcomes.get(), duration_s) for title, outcomes in pending.items()}


def slowest(outcomes: list[Outcome], duration_s: float) -> Outcome:
    last = max(outcomes, key=lambda outcome: outcome.after_s)
    is_unanimous = all(outcome.answer == last.answer for outcome in outcomes)
    if is_unanimous and last.after_s < SETTLED_SHARE * duration_s:
        return last
    return Outcome("unsettled", duration_s)


def summary(rounds: list[Outcome]) -> str:
    """Return a cell of the table: each answer that a round ended with, and its median time."""
    parts = []
    for answer, count in Counter(outcome.answer for outcome in rounds).most_common():
        median_s = statistics.median(one.after_s for one in rounds if one.answer == answer)
        when = "at once" if median_s < 0.1 else f"after {median_s:.{1 if median_s < 10 else 0}f} s"
        share = f" ({count} of {len(rounds)} rounds)" if count < len(rounds) else ""
        parts.append(f"{answer} {when}{share}")
    return "; ".join(parts)
