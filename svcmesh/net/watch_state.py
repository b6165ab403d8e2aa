"""The rules for repeating a blocking query, shared by the Python client, the agent and the CLI.

`WatchState` decides when to send the next request, and with which index:

| last result                 | next index                      | earliest next request           |
|-----------------------------|---------------------------------|---------------------------------|
| same or higher index        | the response's index            | `pace_s` after the last request |
| lower index                 | 0: the agent has restarted      | `pace_s` after the last request |
| response without an index   | 0                               | `poll_s` after the response     |
| failure                     | 0: the agent may have restarted | after the retry delay           |
"""

from collections.abc import Callable
from random import Random


class WatchState:
    """Tracks the index and send time of the next blocking query. `now` is monotonic seconds."""

    def __init__(
        self,
        *,
        wait_s: float,
        pace_s: float,
        poll_s: float,
        retry_s: Callable[[int], float],
        now: float,
        rng: Random,
    ) -> None:
        """Start without an index. `retry_s` maps a number of consecutive failures to a delay."""
        self.index = 0
        """Index to block on. With 0, the agent responds immediately."""
        self.request_at = now
        self.failures = 0
        """Number of consecutive failures."""
        self.wait_s = wait_s
        """How long the agent may block the next request, without its jitter."""
        self._pace_s, self._poll_s = pace_s, poll_s
        self._retry_s, self._rng = retry_s, rng
        self._sent_at = now

    def parameters(self) -> list[tuple[str, str]]:
        """Return the query parameters that make the next request block."""
        return [("index", str(self.index)), ("wait", f"{self.wait_s:g}s")] if self.index else []

    def blocking_s_max(self) -> float:
        """Return how long the agent may block the next request, including its jitter of 1/16."""
        return self.wait_s * 17 / 16 if self.index else 0.0

    def handle_sent(self, *, now: float) -> None:
        """Record that a request was sent."""
        self._sent_at = now

    def handle_response(self, index: int, *, now: float) -> None:
        """Schedule the next request after a response. `index` is 0 if the response had none."""
        self.failures = 0
        if index <= 0:
            self.index = 0
            self.request_at = now + self._poll_s * self._rng.uniform(0.9, 1.1)
            return
        self.index = 0 if index < self.index else index
        self.request_at = max(now, self._sent_at + self._pace_s)

    def handle_failure(self, *, now: float) -> float:
        """Reset the index after a failed request, schedule a retry, and return its delay."""
        self.failures += 1
        # The agent may be restarted or replaced, which would invalidate the index.
        self.index = 0
        delay_s = self._retry_s(self.failures)
        self.request_at = now + delay_s
        return delay_s
