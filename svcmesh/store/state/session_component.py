"""Session commands: create a session, or destroy it and release or delete its locked keys."""

from collections.abc import Iterable
from typing import Any

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.commands import (
    CommandError,
    Handler,
    SessionCreate,
    SessionDestroy,
    SessionLose,
)
from svcmesh.store.state.component import SESSIONS, Head, SharedState, Topic
from svcmesh.store.state.spans import MANY


class SessionComponent:
    """Applies session commands to the session table, which other components share."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared

    @property
    def handlers(self) -> Iterable[Handler]:
        return [
            SessionCreate.applied_by(self._create_session),
            SessionDestroy.applied_by(self._end_session),
            SessionLose.applied_by(self._end_session),
        ]

    def snapshot_header(self) -> dict[str, Any]:
        """Return the sessions and lock delays for a snapshot header."""
        sessions = self._shared.sessions
        return {
            "session_index": sessions.index,
            "sessions": sessions.all(),
            "delays": sessions.delays(),
        }

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Validate a snapshot header's session index and lock delays, but not its sessions."""
        if type(head["session_index"]) is not int:
            raise ValueError("session_index is not an integer")
        if any((type(k), type(v)) != (str, int) for k, v in dict(head["delays"]).items()):
            raise ValueError("delays: expected a map of strings to integers")

    def restore(self, _: Head) -> None:
        """Do nothing, because the state machine restores the shared session table."""

    def _create_session(self, command: SessionCreate, index: int, _: int) -> str:
        session = command.session._replace(create_index=index, modify_index=index)
        if self._shared.sessions.get(session.id) is not None:
            raise CommandError(f"session {session.id} exists")
        self._shared.sessions.add(session)
        self._shared.fire((SESSIONS, Topic("session", session.id)))
        return session.id

    def _end_session(
        self, command: SessionDestroy | SessionLose, index: int, wall_ms: int
    ) -> Steps[bool]:
        session_id = command.session_id
        session = self._shared.sessions.get(session_id)
        if session is None:
            return False
        keys = self._shared.keys
        if session.behavior == "delete" and isinstance(command, SessionDestroy):
            held = yield from keys.held_by(session_id)
            yield from keys.delete_all(held, index=index)
        else:
            held = yield from keys.release(session_id, index=index)
        # Some readers of sessions do not wait for the last step, so sessions change in a single
        # step.
        self._shared.sessions.remove(session_id, index=index)
        if held and command.starts_lock_delay and session.lock_delay_ns:
            until_ms = wall_ms + session.lock_delay_ns // 1_000_000
            self._shared.sessions.delay(held, until_ms=until_ms, wall_ms=wall_ms)
        if len(held) > MANY:
            yield
        self._shared.fire((SESSIONS, Topic("session", session_id)))
        return True
