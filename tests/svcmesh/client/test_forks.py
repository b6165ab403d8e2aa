"""Clients in forked processes and under gevent. Each test runs a program against a fake agent."""

from pathlib import Path

import pytest

from tests.support.patience import DEADLINE_S
from tests.svcmesh.client.fakes import AgentThread
from tests.svcmesh.client.forking import PATCH, agent, run, with_and_without_gevent
from tests.svcmesh.client.tls import server_context

__all__ = ["agent"]


@with_and_without_gevent
def test_inherited_picker_and_watch_follow_the_catalog_in_both_processes(
    agent: AgentThread, patch: str
) -> None:
    program = """
        web, unused, watch = client.picker("web"), client.picker("web"), client.watch("web")
        assert ids(web.instances) == ids(next(watch)) == ["old", "new"]

        def child():
            assert ids(next(watch)) == ["old", "new"]
            assert client.deregister("old")
            # Even the first pick does not use the parent's outdated instances.
            assert {web.pick().id for _ in range(9)} == {unused.pick().id} == {"new"}
            assert not web.freshness.is_stale
            assert ids(next(watch)) == ["new"]
            client.close()

        in_child(child)
        client.deregister("new")
        until(lambda: not web.instances)
        assert next(watch) == ()
    """
    run(agent, program, patch=patch)


@pytest.mark.slow
@with_and_without_gevent
def test_child_neither_holds_nor_ends_the_locks_and_registrations_of_its_parent(
    agent: AgentThread, patch: str
) -> None:
    program = """
        def child():
            assert (lock.is_held, lock.remaining_s(), lock.wait_lost()) == (False, 0, True)
            with raises(LockLostError, "parent"):
                lock.token
            with raises(LockBusyError), client.lock("k", wait_s=0):
                pass
            assert not registered.is_registered
            with raises(ClientClosedError, "parent"):
                registered.set_status("critical")

        with (
            client,
            client.register(Registration("api")) as registered,
            client.lock("k") as lock,
            client.picker("api") as picker,
        ):
            in_child(child)
            assert lock.is_held and client.kv.get("k").session
            assert ids(client.instances("api")) == [picker.pick().id] == ["api"]
    """
    run(agent, program, patch=patch)
    assert (set(agent.fake.services), agent.fake.sessions) == ({"old", "new"}, {})


@pytest.mark.slow
def test_fork_during_a_pick_and_after_a_close(agent: AgentThread) -> None:
    program = """
        class Forking(RoundRobin):
            def choose(self):
                if os.getpid() == parent:  # The picker's mutex is locked now.
                    in_child(lambda: web.pick())
                return super().choose()

        def child():
            assert closed.freshness.is_stale and len(closed.instances) == 2
            with raises(ClientClosedError, "block has ended"):
                closed.pick()

        parent, web = os.getpid(), client.picker("web", Forking())
        web.pick()
        with client.picker("web") as closed:
            pass
        in_child(child)
    """
    run(agent, program)


@pytest.mark.slow
def test_child_without_an_agent_uses_the_parents_instances_as_stale(agent: AgentThread) -> None:
    program = """
        import logging, socket

        def child():
            logging.disable()
            socket.socket.connect = lambda *_: (_ for _ in ()).throw(ConnectionRefusedError())
            assert web.pick().service == "web"
            assert web.freshness.is_stale and web.freshness.as_of_utc == as_of_utc

        web = client.picker("web")
        web.pick()
        as_of_utc = web.freshness.as_of_utc
        in_child(child)
    """
    run(agent, program)


@pytest.mark.slow
def test_workers_do_not_make_the_same_random_choices(agent: AgentThread) -> None:
    program = """
        web = client.picker("web", RandomChoice())
        for key in "ab":
            in_child(lambda: client.kv.put(key, "".join(web.pick().id for _ in range(64))))
        assert client.kv.get("a").value != client.kv.get("b").value
    """
    run(agent, program)


@pytest.mark.slow
def test_async_client_and_its_picker_report_a_fork(agent: AgentThread) -> None:
    program = """
        def child():
            assert picker.freshness.is_stale
            with raises(ClientClosedError, "fork"):
                picker.pick()
            with raises(WrongEventLoopError, "fork"):
                asyncio.run(other.services())
            asyncio.run(other.close())
            os._exit(0)

        async def main():
            global other, picker
            async with AsyncClient(sys.argv[1]) as other, other.picker("web") as picker:
                await asyncio.to_thread(in_child, child)
                await other.deregister("old")
                await asyncio.to_thread(until, lambda: len(picker.instances) == 1)

        asyncio.run(main())
    """
    run(agent, program)


@pytest.mark.slow
def test_greenlets_keep_running_and_see_no_event_loop(agent: AgentThread, tmp_path: Path) -> None:
    program = """
        import gevent

        # The disk cache makes the client's loop use its executor.
        second = Client(sys.argv[1], config=ClientConfig(cache_dir=sys.argv[2]))
        web, watch = second.picker("web"), client.watch("web")
        picks = gevent.joinall([gevent.spawn(web.pick) for _ in range(20)], raise_error=True)
        assert {pick.value.id for pick in picks} == {"old", "new"}
        next(watch)
        waiting = gevent.spawn(next, watch)
        with raises(RuntimeError):  # Otherwise Django would refuse database queries.
            asyncio.get_running_loop()
        with raises(gevent.Timeout), gevent.Timeout(0.01):
            for _ in client.kv.watch("k"):
                pass
        client.deregister("old")
        assert ids(waiting.get()) == ["new"]
        until(lambda: os.listdir(sys.argv[2]))
        client.close()  # The program must also end with `second` still open.
    """
    run(agent, program, str(tmp_path), patch=PATCH)


@pytest.mark.slow
def test_certificates_are_still_verified_after_a_late_monkey_patch(
    agent: AgentThread, tmp_path: Path
) -> None:
    agent.stop()
    agent.do(lambda: agent.fake.start(tls=server_context(tmp_path)))
    program = """
        address = f"https://{sys.argv[1]}"
        trusting = Client(address, tls=TlsFiles(ca_file=sys.argv[2], server_name="localhost"))
        mismatched = Client(address, tls=TlsFiles(ca_file=sys.argv[2], server_name="other"))

        def check():
            assert trusting.services()
            with raises(AgentUnreachableError, "CERTIFICATE_VERIFY_FAILED"):
                mismatched.services()

        def patch_and_check():
            from gevent import monkey

            with warnings.catch_warnings(action="ignore"):
                monkey.patch_all()
            check()

        check()
        in_child(patch_and_check)
        patch_and_check()
    """
    run(agent, program, str(tmp_path / "ca.pem"))


@pytest.mark.slow
def test_descendant_with_the_process_id_of_an_ancestor_has_its_own_state(
    agent: AgentThread,
) -> None:
    program = """
        web, first_pid = client.picker("web"), os.getpid()
        assert ids(web.instances) == ["old", "new"]

        def worker():
            # The kernel can reuse the first ID once a program has daemonized.
            os.getpid = lambda: first_pid
            assert not held.is_held and not registered.is_registered
            assert client.deregister("old")
            until(lambda: ids(web.instances) == ["new"])

        with client.lock("job") as held, client.register(Registration("api")) as registered:
            in_child(worker)
            assert held.is_held and registered.is_registered
    """
    run(agent, program)


@pytest.mark.slow
def test_loop_thread_pauses_at_exit_under_gevent_until_it_is_needed(agent: AgentThread) -> None:
    program = """
        import atexit

        @atexit.register  # This runs after the exit handler that the client registers later.
        def check():
            as_of_utc = web.freshness.as_of_utc
            time.sleep(0.3)
            assert web.freshness.as_of_utc == as_of_utc
            assert client.deregister("old")
            client.close()

        client = Client(sys.argv[1], config=ClientConfig(watch=WatchConfig(wait_s=0.01)))
        web = client.picker("web")
        web.pick()
    """
    run(agent, program, patch=PATCH)


@pytest.mark.slow
def test_child_does_not_wait_for_its_parents_loop_thread_at_exit(agent: AgentThread) -> None:
    program = f"""
        import signal
        from svcmesh.client import exit_pause

        exit_pause.PAUSE_WAIT_S = 3600
        assert client.services()
        in_child(lambda: signal.alarm({DEADLINE_S:.0f}))
    """
    run(agent, program, patch=PATCH)


@pytest.mark.slow
def test_fork_that_runs_no_python_hooks_is_noticed(agent: AgentThread) -> None:
    program = """
        import ctypes

        async def main():
            async with AsyncClient(sys.argv[1]) as other, other.lock("k") as lock:
                if not (pid := ctypes.PyDLL(None).fork()):  # as in uWSGI
                    os._exit(lock.is_held)
                assert os.waitpid(pid, 0)[1] == 0 and lock.is_held

        asyncio.run(main())
    """
    run(agent, program)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", ['lock("k")', 'semaphore("k", 1)', 'register(Registration("a"))', 'picker("web")']
)
def test_child_leaves_its_parents_async_block_without_any_effect(
    agent: AgentThread, call: str
) -> None:
    program = f"""
        def child():
            with raises(StopIteration):  # It returns without awaiting anything.
                block.__aexit__(None, None, None).send(None)
            os._exit(0)

        async def main():
            global block
            async with AsyncClient(sys.argv[1]) as other, (block := other.{call}):
                before = await other.kv.list("k"), await other.services()
                in_child(child)
                assert (await other.kv.list("k"), await other.services()) == before

        asyncio.run(main())
    """
    run(agent, program)


@pytest.mark.slow
def test_registration_created_before_a_fork_belongs_to_the_child_that_enters_it(
    agent: AgentThread,
) -> None:
    program = """
        async def main():
            async with other, registration:
                assert registration.is_registered
            assert not client.instances("api")

        other = AsyncClient(sys.argv[1])
        registration = other.register(Registration("api"))
        in_child(lambda: asyncio.run(main()))
        asyncio.run(main())
    """
    run(agent, program)


@pytest.mark.slow
def test_child_that_cannot_start_its_loop_gets_the_error_and_can_retry(agent: AgentThread) -> None:
    program = """
        from unittest.mock import patch

        def child():
            with patch("asyncio.new_event_loop", side_effect=OSError("Too many open files")):
                with raises(OSError, "Too many"):
                    web.pick()
            assert web.pick()

        web = client.picker("web")
        web.pick()
        in_child(child)
    """
    run(agent, program)
