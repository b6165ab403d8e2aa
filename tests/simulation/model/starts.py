"""The invariant that a starting agent gives the whole answer or an error.

docs/reference/catalog-guarantees.md#while-an-agent-starts

A wrong answer can last only a tenth of a second, and a probe that waits for its response would miss
it. These requests therefore overlap, and continue in the background during the next steps.
"""

from functools import partial
from math import inf

from tests.simulation.clients import Query
from tests.simulation.kernel.network import EVERYTHING, SYNC_S, network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model import discovery, revocation
from tests.simulation.model.peer_answers import PeerAnswers

POLL_S = 0.05
PAUSE_S_MAX = 1.0
"""Below the two seconds for which DNS waits, so that a query is waiting when the sync ends."""
WATCH_S = 25
"""How long an agent is asked if it does not sync."""
FAIL_PEER_S = 17
"""How long an agent that is cut off during its first sync needs to declare each peer failed.

See "A starting agent fails lookups, even for its own services" in
tests/transient-faults.md
"""


class StartWatch:
    """Sends requests to one agent process, from its first moment until just after its sync."""

    def __init__(self, state, node):
        self._state, self._node, self._process = state, node, node.process
        self._ends_at = scheduler.now + WATCH_S
        self._asks_at, self._pause_s = scheduler.now, POLL_S
        self._pending = {}
        """For each request in progress, the function that checks its response."""
        self._peer_answers = PeerAnswers(state, node)
        self._was_in_reach = False
        state.note_start(node)
        scheduler.after(0, self._poll)

    def _poll(self):
        node, now = self._node, scheduler.now
        if node.process is not self._process or not node.is_running or now > self._ends_at:
            for request in self._pending:
                request.cancel()
            self._peer_answers.close()
            return
        if node.sync_s > SYNC_S and not node.is_listening():
            # Its waits begin once a slow disk has let it start.
            node.running_since, self._ends_at = now, now + WATCH_S
        self._excuse_stalled_sync()
        self._peer_answers.poll()
        for request in [one for one in self._pending if one.is_done()]:
            self._pending.pop(request)(request.wait())
        if node.is_listening() and now >= self._asks_at:
            self._ask()
            self._asks_at = now + self._pause_s
            self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        scheduler.after(POLL_S if node.is_listening() else 0.002, self._poll)

    def _excuse_stalled_sync(self):
        """Allow errors if the agent is cut off after its start, or is a server that cannot send."""
        state, node = self._state, self._node
        peers = set(state.cluster.agents(node.datacenter)) - {node}
        if not all(network.is_cut(node, peer) for peer in peers):
            self._was_in_reach = True
            return
        incoming = (network.dropped.get((peer.rule_name, node.rule_name), ()) for peer in peers)
        hears = any(EVERYTHING not in dropped for dropped in incoming)
        if self._was_in_reach or (node.is_server and hears):
            has_firewall = any(node.rule_name in link for link in network.firewall)
            limit_s = inf if has_firewall else FAIL_PEER_S * len(peers)
            state.stalled_until.setdefault(node.process, state.awake_s + limit_s)

    def _ask(self):
        state, node = self._state, self._node
        must_read = bool(state.synced_peers(node)) and discovery.must_read(state, node)
        self._pending[node.begin("GET", "status/ready")] = self._note_readiness
        query = Query(node, "web.service.consul", "SRV")
        self._pending[query] = partial(self._check_dns, scheduler.now, must_read)
        request = node.begin("GET", "health/service/web?passing")
        self._pending[request] = partial(self._check_http, scheduler.now)
        for request in revocation.begin_reads(state, node):
            self._pending[request] = partial(revocation.check_read, state, node)

    def _note_readiness(self, response):
        if response.status == 200 and self._node in self._state.syncing:
            self._state.syncing.remove(self._node)
            self._ends_at = scheduler.now + discovery.SHORT_WAIT_S + PAUSE_S_MAX

    def _check_dns(self, asked_at, must_read, answer):
        state, node = self._state, self._node
        if answer.code in ("NOERROR", "NXDOMAIN"):
            self._peer_answers.note_answer("DNS", answer.values, asked_at)
        elif must_read and discovery.must_read(state, node):
            state.report("start-ends", f"{node} still answers with {answer.code}")

    def _check_http(self, asked_at, response):
        if response.status == 200:
            ports = [one["Service"]["Port"] for one in response.json]
            self._peer_answers.note_answer("HTTP", ports, asked_at)
