"""The syntax tree of a filter expression."""

from enum import StrEnum

from msgspec import Struct


class Operator(StrEnum):
    """Match operators. The values are the names used in error messages."""

    EQUAL = "Equal"
    NOT_EQUAL = "Not Equal"
    IN = "In"
    """Also represents `contains`, which has its operands in the opposite order."""
    NOT_IN = "Not In"
    IS_EMPTY = "Is Empty"
    IS_NOT_EMPTY = "Is Not Empty"
    MATCHES = "Matches"
    NOT_MATCHES = "Not Matches"


class Match(Struct, frozen=True):
    """A comparison of a selected field with a value."""

    selector: tuple[str, ...]
    operator: Operator
    value: str | None
    """The unquoted literal. None only for `is empty` and `is not empty`."""


class Not(Struct, frozen=True):
    operand: Expression


class AllOf(Struct, frozen=True):
    """Operands joined by `and`: two or more."""

    operands: tuple[Expression, ...]


class AnyOf(Struct, frozen=True):
    """Operands joined by `or`: two or more."""

    operands: tuple[Expression, ...]


Expression = Match | Not | AllOf | AnyOf
