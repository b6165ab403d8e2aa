"""Answers to plain reads of keys, sent again for as long as the key is as it was.

Unlike what is kept of the catalog they hold only while this server may answer without asking the
others: while it leads, and all know that.
"""

from typing import Final

from msgspec import Struct

from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.http.cache import Question
from svcmesh.net.http.messages import Response
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.state import Row

ANSWERS_MAX: Final = 4096
BODY_BYTES_MAX: Final = 2048


class _Kept(Struct, frozen=True):
    key: str
    row: Row
    """What the answer was made from."""
    response: Response


class KvResponseCache:
    """The last `ANSWERS_MAX` small answers."""

    def __init__(self, service: StoreClient) -> None:
        self._service = service
        self._answers: BoundedDict[Question, _Kept] = BoundedDict(ANSWERS_MAX)

    def recall(self, question: Question) -> Response | None:
        """The answer, if it is still the right one."""
        kept = self._answers.get(question)
        if kept is None:
            return None
        service = self._service
        keys = service.keys
        if keys is None or keys.row(kept.key) is not kept.row:
            del self._answers[question]
            return None
        return kept.response if service.is_fresh else None

    def put(self, question: Question, key: str, row: Row, response: Response) -> None:
        """Keep an answer, unless it is long."""
        if len(response.body) > BODY_BYTES_MAX:
            return
        self._answers[question] = _Kept(key, row, response)
