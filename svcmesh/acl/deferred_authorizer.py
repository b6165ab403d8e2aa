"""Rights of which not all is known here: somebody has to be asked whether something is allowed.

Whoever judges by such rights is told so by an error, has it decided, and begins again:

    return await decided(lambda: handle(call))
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, TypeVar

from svcmesh.errors import SvcmeshError

T = TypeVar("T")

ATTEMPTS_MAX: Final = 32
"""How often one thing is begun: each decision may lead to another question."""

IS_DECIDING: Final[ContextVar[bool]] = ContextVar("is_deciding", default=False)
"""Whether somebody up the stack waits for `UndecidedError`. Others are told "no" meanwhile."""


class UndecidedError(Exception):
    """Nobody here knows whether this is allowed; `decide` finds out, or raises."""

    def __init__(self, decide: Callable[[], Awaitable[None]]) -> None:
        super().__init__()
        self.decide = decide


async def decided(begin: Callable[[], Awaitable[T] | T]) -> T:
    """Do something that asks for rights first, and changes nothing before it has them.

    Raises:
        AclUnavailableError: Nobody can decide.
    """
    token = IS_DECIDING.set(True)
    try:
        for _ in range(ATTEMPTS_MAX):
            try:
                found = begin()
                return await found if isinstance(found, Awaitable) else found
            except UndecidedError as error:
                await error.decide()
        raise SvcmeshError("it asks for too many rights, one after the other")
    finally:
        IS_DECIDING.reset(token)
