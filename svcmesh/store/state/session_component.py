"""Commands on sessions: making one, and ending it, with what becomes of its locks."""

from collections.abc import Mapping
from typing import Any

from svcmesh.store.state.commands import CommandError, CommandKind, Decoded
from svcmesh.store.state.component import SESSIONS, Apply, Head, SharedState, Topic
from svcmesh.store.state.records import Session
from svcmesh.store.state.spans import MANY
from svcmesh.store.state.steps import Steps


class SessionComponent:
    """The commands about sessions. The sessions are shared with other parts."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """What can be done to sessions."""
        return {
            CommandKind.SESSION_CREATE: self._create_session,
            CommandKind.SESSION_DESTROY: self._destroy_session,
            CommandKind.SESSION_LOSE: self._lose_session,
        }

    def head(self) -> dict[str, Any]:
        """All sessions, and the keys that cannot be locked yet."""
        sessions = self._shared.sessions
        return {
            "session_index": sessions.index,
            "sessions": sessions.all(),
            "delays": sessions.delays(),
        }

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """The sessions themselves are looked at where they are unpacked."""
        if type(head["session_index"]) is not int:
            raise ValueError("session_index is no number")
        if any((type(k), type(v)) != (str, int) for k, v in dict(head["delays"]).items()):
            raise ValueError("delays of another shape")

    def take(self, _: Head) -> None:
        """All of it is shared."""

    def _create_session(self, body: Decoded, index: int, _: int) -> str:
        session = Session.unpack(body)._replace(create_index=index, modify_index=index)
        if self._shared.sessions.get(session.id) is not None:
            raise CommandError(f"session {session.id} exists")
        self._shared.sessions.add(session)
        self._shared.fire((SESSIONS, Topic("session", session.id)))
        return session.id

    def _lose_session(self, body: Decoded, index: int, wall_ms: int) -> Steps[bool]:
        return self._destroy_session(body, index, wall_ms, keeps_keys=True)

    def _destroy_session(
        self, body: Decoded, index: int, wall_ms: int, *, keeps_keys: bool = False
    ) -> Steps[bool]:
        session_id, is_delayed = body
        session = self._shared.sessions.get(session_id)
        if session is None:
            return False
        keys = self._shared.keys
        if session.behavior == "delete" and not keeps_keys:
            held = yield from keys.held_by(session_id)
            yield from keys.delete_all(held, index=index)
        else:
            held = yield from keys.release(session_id, index=index)
        # Sessions are read by who does not wait for the last step: they change in one.
        self._shared.sessions.remove(session_id, index=index)
        if held and is_delayed and session.lock_delay_ns:
            until_ms = wall_ms + session.lock_delay_ns // 1_000_000
            self._shared.sessions.delay(held, until_ms=until_ms, wall_ms=wall_ms)
        if len(held) > MANY:
            yield
        self._shared.fire((SESSIONS, Topic("session", session_id)))
        return True
