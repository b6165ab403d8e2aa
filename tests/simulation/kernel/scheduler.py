"""The simulated time, and the queue of future events."""

import itertools
from heapq import heappop, heappush
from random import Random

EPOCH_UTC = 1_800_000_000.0
"""The time of day at which every simulation starts."""


class Scheduler:
    def __init__(self):
        self.now = 0.0
        """Seconds since the start. Each host's clocks differ from this by an offset."""
        self.skipped_s = 0.0
        """The part of `now` that passed in `jump`."""
        self.process = None
        """The process that is running, or None while the test or the kernel runs."""
        self._events = []
        self.seed(0)

    def seed(self, seed):
        self.rng = Random(seed)
        self.next_number = itertools.count(1).__next__

    def at(self, due_at, call, *args):
        """Schedule a call. Calls that are due at the same time run in the order of scheduling."""
        heappush(self._events, (due_at, self.next_number(), call, args))

    def after(self, delay_s, call, *args):
        heappush(self._events, (self.now + delay_s, self.next_number(), call, args))

    def run(self, duration_s, until=bool):
        """Run events for `duration_s`. Stop early and return True as soon as `until()` is true."""
        end_at, events = self.now + duration_s, self._events
        while not until():
            if not events or events[0][0] > end_at:
                self.now = end_at
                return False
            due_at, _, call, args = heappop(events)
            if due_at > self.now:
                self.now = due_at
            call(*args)
        return True

    def jump(self, duration_s):
        """Advance the time without running anything. The events that are skipped run late."""
        self.now += duration_s
        self.skipped_s += duration_s

    def is_idle_for(self, duration_s):
        return not self._events or self._events[0][0] > self.now + duration_s


scheduler = Scheduler()
