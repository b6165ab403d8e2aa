"""Reads the tokens in a snapshot. They are its only record of the cluster's hosts."""

import re
import time
from collections import deque
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from svcmesh.acl.join_tokens import JoinRole, JoinTokenRecord, token_description
from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token
from svcmesh.store.forwarding.archive import SnapshotArchive
from svcmesh.store.state.cluster_version import ACCESS_KEY
from svcmesh.store.state.join_token_component import join_tokens_in
from svcmesh.store.state.snapshot import StateReader

from .errors import UnusableFileError

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


class SavedTokens(Struct, frozen=True):
    tokens: Sequence[Token]
    """The ACL tokens that have not expired."""
    join_tokens: Sequence[JoinTokenRecord]

    def has_secret(self, secret: str) -> bool:
        return any(token.secret == secret for token in self.tokens)

    @property
    def datacenters(self) -> set[str]:
        """The datacenters of the local agent tokens. Global tokens are the same in all of them."""
        return {one.datacenter for token in self.tokens if token.is_local for one in token.nodes}

    def nodes(self, datacenter: str) -> set[str]:
        identities = (one for token in self.tokens for one in token.nodes)
        return {one.node for one in identities if one.datacenter == datacenter}

    def servers(self, datacenter: str) -> set[str]:
        """Return the first server, and those whose join token is still in the snapshot."""
        descriptions = {token.description for token in self.tokens}
        for_servers = [one for one in self.join_tokens if one.role is JoinRole.SERVER]

        def is_server(node: str) -> bool:
            subject = f"Agent token of {node}"
            joined = (token_description(subject, used) for used in for_servers)
            return subject in descriptions or not descriptions.isdisjoint(joined)

        return set(filter(is_server, self.nodes(datacenter)))

    def management_token(self, preferred_secrets: Sequence[str]) -> Token:
        """Return a preferred management token, or else the oldest permanent, global one.

        Raises:
            UnusableFileError: There is none that can bootstrap the ACL system.
        """
        usable = [
            token
            for token in self.tokens
            if GLOBAL_MANAGEMENT in token.policies and _UUID.fullmatch(token.secret)
        ]
        if not usable:
            raise UnusableFileError("it has no management token whose secret is a UUID")
        preferred = [token for token in usable if token.secret in preferred_secrets]
        return min(
            preferred or usable,
            key=lambda token: (token.expires_ns_utc != 0, token.is_local, token.create_index),
        )


def read_tokens_untrusted(archive: SnapshotArchive) -> SavedTokens:
    """Verify the whole state in a snapshot, and return its tokens.

    Raises:
        SvcmeshError: The state is malformed.
        OSError: Its temporary copy cannot be read.
    """
    reader = StateReader()
    for piece in archive.state():
        deque(reader.feed_untrusted(piece), maxlen=0)
    head = reader.finish()
    try:
        join_tokens = join_tokens_in(head)
    except ValueError, TypeError:
        raise UnusableFileError("its join tokens are malformed") from None
    acls, wall_ms = head.get(ACCESS_KEY), int(time.time() * 1000)
    tokens = acls.records.tables[Token].values() if acls else ()
    unexpired = [one for one in tokens if not one.is_expired(wall_ms=wall_ms)]
    return SavedTokens(unexpired, join_tokens)
