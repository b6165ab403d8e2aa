"""What a filter expression is made of, once it has been read."""

from enum import StrEnum

from msgspec import Struct


class Operator(StrEnum):
    """Operators of a match, by the names that error texts give them."""

    EQUAL = "Equal"
    NOT_EQUAL = "Not Equal"
    IN = "In"
    """Also `contains`, whose operands stand the other way round."""
    NOT_IN = "Not In"
    IS_EMPTY = "Is Empty"
    IS_NOT_EMPTY = "Is Not Empty"
    MATCHES = "Matches"
    NOT_MATCHES = "Not Matches"


class Match(Struct, frozen=True):
    """One comparison of what is selected with a value."""

    selector: tuple[str, ...]
    operator: Operator
    value: str | None
    """As it was written, unquoted; None exactly for the two operators about emptiness."""


class Not(Struct, frozen=True):
    operand: "Expression"


class AllOf(Struct, frozen=True):
    """Operands joined by `and`: two or more."""

    operands: "tuple[Expression, ...]"


class AnyOf(Struct, frozen=True):
    """Operands joined by `or`: two or more."""

    operands: "tuple[Expression, ...]"


Expression = Match | Not | AllOf | AnyOf
