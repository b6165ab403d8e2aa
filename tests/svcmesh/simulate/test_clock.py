"""The virtual clock: ordering and cancellation of callbacks."""

from random import Random

from svcmesh.simulate.clock import VirtualClock, cancel


def test_callbacks_run_once_in_time_then_scheduling_order() -> None:
    rng, clock = Random(1), VirtualClock()
    ran: list[tuple[float, int]] = []
    posted: list[tuple[float, int]] = []

    def run(number: int) -> None:
        ran.append((clock.now, number))
        for _ in range(rng.randrange(3)):
            if len(posted) < 3000:
                post()

    def post() -> None:
        # Coarse, so that many are equal and some lie exactly on the border of a slot.
        at = clock.now + rng.choice((0, 1, 2, 4, 300, 2000)) / 64
        posted.append((at, len(posted)))
        clock.post_at(at, run, len(posted) - 1)

    for _ in range(300):
        post()
    while len(ran) < len(posted):
        clock.run_for(rng.random() / 4)
    assert ran == sorted(posted)


def test_run_until_advances_time_without_callbacks() -> None:
    clock, ran = VirtualClock(), list[float]()
    clock.post_at(7.0, lambda: ran.append(clock.now))
    clock.run_until(6.99)
    assert (clock.now, ran) == (6.99, [])
    clock.post_at(1.0, lambda: ran.append(clock.now))
    clock.run_until(7.0)
    assert (clock.now, ran) == (7.0, [6.99, 7.0])


def test_canceled_callback_does_not_run() -> None:
    clock, ran = VirtualClock(), list[str]()
    near = clock.post(0.03, ran.append, "near")
    clock.post(0.02, cancel, near)
    clock.post(30.0, ran.append, "kept")
    cancel(clock.post(40.0, ran.append, "far"))
    clock.run_for(60.0)
    assert ran == ["kept"]
    cancel(near)
