"""Which tokens the group has made because its servers' configuration has them.

What is there no more of these was deleted, and a restart does not bring it back.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

from svcmesh.store.state.cluster_version import MADE_KEY
from svcmesh.store.state.commands import CommandKind, Decoded
from svcmesh.store.state.component import Apply, Head, SharedState

DIGESTS_MAX: Final = 100
"""The latest are remembered."""


def digest_of(secret: str) -> str:
    """What is kept of a secret."""
    return sha256(secret.encode()).hexdigest()


class InitialTokensComponent:
    """Digests of their secrets, the latest last."""

    def __init__(self, _: SharedState) -> None:
        self._digests: tuple[str, ...] = ()

    def has(self, secret: str) -> bool:
        """Whether the token with this secret was made before."""
        return digest_of(secret) in self._digests

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """What remembers a token that was made."""
        return {CommandKind.ACCESS_MADE: self._remember}

    def _remember(self, body: Decoded, _: int, __: int) -> bool:
        (digest,) = body
        others = [one for one in self._digests if one != digest]
        self._digests = (*others, digest)[-DIGESTS_MAX:]
        return True

    def head(self) -> dict[str, Any]:
        """Nothing before the first, as not every release can read it."""
        return {MADE_KEY: list(self._digests)} if self._digests else {}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """A short list of texts."""
        digests = head.get(MADE_KEY, [])
        if not isinstance(digests, list) or len(digests) > DIGESTS_MAX:
            raise ValueError(f"{MADE_KEY}: expected a short list")
        if not all(isinstance(one, str) for one in digests):
            raise ValueError(f"{MADE_KEY}: expected texts")

    def take(self, head: Head) -> None:
        """Take them over."""
        self._digests = tuple(head.get(MADE_KEY, ()))
