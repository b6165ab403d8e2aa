"""Reads and gives the Serf state of a bench, and reads its broadcasts."""

from gossip.wire.messages import PushPull, SerfMessage, SerfState, UserMessage
from gossip.wire.serf import decode_serf_untrusted, encode_serf
from tests.gossip.machines import NON_MEMBER, Bench, messages, of_type


def state_of(bench: Bench) -> SerfState:
    """Return the Serf state in the bench's push/pull reply."""
    state = decode_serf_untrusted(bench.exchange(PushPull(False, ())).user_state)
    assert isinstance(state, SerfState)
    return state


def give_state(bench: Bench, state: SerfState) -> None:
    _, effects = bench.machine.handle_push_pull(
        PushPull(False, (), encode_serf(state)), source=NON_MEMBER, now=bench.now
    )
    bench.record(effects)


def broadcasts(bench: Bench, duration_s: float = 0.3) -> list[SerfMessage]:
    """Return the Serf messages gossiped in the next `duration_s`."""
    found = of_type(UserMessage, messages(bench.run_for(duration_s)))
    return [decode_serf_untrusted(each.payload) for each in found]
