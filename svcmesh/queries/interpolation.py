"""Parser and evaluator for Consul's `${...}` interpolation in prepared query templates.

    text    = any sequence of characters, `$$` for a literal `$`, and `${` sum `}`
    sum     = term (("+" | "-" | "*" | "/" | "%") term)*     left to right, equal precedence
    term    = "-" term | number | '"' text '"' | "(" sum ")" | name | name "(" [sum ("," sum)*] ")"

The first operand decides between integer and float arithmetic. String operands are parsed as
integers. Consul crashes on some expressions, such as a division by zero; here they raise an error.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, NoReturn

from svcmesh.errors import SvcmeshError

Value = str | int | float
Function = Callable[[int], str]

DEPTH_MAX: Final = 32
"""Maximum nesting depth of expressions."""
INT_MAX: Final = 2**63 - 1
NUMBER_CHARACTERS_MAX: Final = 100

SYNTAX_ERROR: Final = "parse error: syntax error"

_ESCAPE: Final = "$$"
_OPENING: Final = "${"
_TOKEN: Final = re.compile(
    r"[ \t\r\n]*(?:(?P<number>\d+(?:\.\d+)?)|(?P<name>[A-Za-z_][\w\-]*(?:\.[\w\-]+)*)|(?P<sign>.))"
)
_ESCAPED_CHARACTERS: Final = {"n": "\n", '"': '"', "\\": "\\", "t": "\t"}
_OPERATORS: Final = "+-*/%"


class SyntaxProblemError(SvcmeshError):
    """A template string has a syntax error."""


class EvaluationError(SvcmeshError):
    """A syntactically valid template string cannot be evaluated."""


class Scope(NamedTuple):
    """The variables and functions available to an expression."""

    names: Mapping[str, str]
    functions: Mapping[str, Function]


Expression = Callable[[Scope], Value]


def parse(text: str) -> Expression:
    """Parse a template string. Raise `SyntaxProblemError` if it is malformed."""
    return _Parser(text).whole()


def evaluate(text: Expression, names: Mapping[str, str], functions: Mapping[str, Function]) -> str:
    """Evaluate a parsed template string with the given variables and functions.

    Raises:
        EvaluationError: A name is unknown, or a call or arithmetic operation is invalid.
    """
    return _as_text(text(Scope(names, functions)))


class _Parser:
    """A recursive descent parser for one template string."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0

    def whole(self) -> Expression:
        return _joined([*self._pieces(ends_at=None, depth=0)])

    def _pieces(self, *, ends_at: str | None, depth: int) -> Iterator[str | Expression]:
        """Yield literal strings and expressions up to `ends_at` or the end of the input."""
        characters: list[str] = []
        while self._at < len(self._text):
            character = self._text[self._at]
            if character == ends_at:
                break
            if self._text.startswith(_ESCAPE, self._at):
                characters.append("$")
                self._at += len(_ESCAPE)
            elif self._text.startswith(_OPENING, self._at):
                if characters:
                    yield "".join(characters)
                    characters = []
                self._at += len(_OPENING)
                yield self._sum(depth + 1)
                self._expect("}")
            elif character == "\\" and ends_at is not None:
                escaped = self._text[self._at : self._at + 2]
                characters.append(_ESCAPED_CHARACTERS.get(escaped[1:], escaped))
                self._at += len(escaped)
            else:
                characters.append(character)
                self._at += 1
        if characters:
            yield "".join(characters)

    def _sum(self, depth: int) -> Expression:
        if depth > DEPTH_MAX:
            self._fail()
        first = self._term(depth)
        others: list[tuple[str, Expression]] = []
        while (sign := self._peek()) and sign in _OPERATORS:
            self._expect(sign)
            others.append((sign, self._term(depth)))
        return _added(first, others) if others else first

    def _term(self, depth: int) -> Expression:
        token = self._next()
        if number := token["number"]:
            if len(number) > NUMBER_CHARACTERS_MAX:
                # For thousands of digits, `int` would raise ValueError instead.
                self._fail()
            value = float(number) if "." in number else int(number)
            if value > INT_MAX:
                self._fail()
            return lambda _: value
        if name := token["name"]:
            at = self._line_and_column(token.start("name"))
            if self._peek() != "(":
                return _named(name, at)
            self._expect("(")
            return _applied(name, [*self._arguments(depth)], at)
        match token["sign"]:
            case "-":
                if depth >= DEPTH_MAX:
                    self._fail()
                operand = self._term(depth + 1)
                return lambda scope: _bounded(-_as_number(operand(scope)))
            case "(":
                inner = self._sum(depth + 1)
                self._expect(")")
                return inner
            case '"':
                text = _joined([*self._pieces(ends_at='"', depth=depth)])
                self._expect('"')
                return text
            case _:
                return self._fail()

    def _arguments(self, depth: int) -> Iterator[Expression]:
        if self._peek() != ")":
            yield self._sum(depth + 1)
            while self._peek() == ",":
                self._expect(",")
                yield self._sum(depth + 1)
        self._expect(")")

    def _next(self) -> re.Match[str]:
        token = _TOKEN.match(self._text, self._at)
        if token is None:
            self._fail()
        self._at = token.end()
        return token

    def _peek(self) -> str | None:
        """Return the next token if it is punctuation or an operator, otherwise None."""
        token = _TOKEN.match(self._text, self._at)
        return None if token is None else token["sign"]

    def _expect(self, sign: str) -> None:
        if self._peek() != sign:
            self._fail()
        self._next()

    def _line_and_column(self, at: int) -> str:
        before = self._text[:at]
        return f"{before.count(chr(10)) + 1}:{at - before.rfind(chr(10))}"

    def _fail(self) -> NoReturn:
        raise SyntaxProblemError(SYNTAX_ERROR)


def _joined(pieces: Sequence[str | Expression]) -> Expression:
    def join(scope: Scope) -> Value:
        return "".join(
            piece if isinstance(piece, str) else _as_text(piece(scope)) for piece in pieces
        )

    return join


def _named(name: str, at: str) -> Expression:
    def look_up(scope: Scope) -> Value:
        if name not in scope.names:
            raise EvaluationError(f"{at}: unknown variable accessed: {name}")
        return scope.names[name]

    return look_up


def _applied(name: str, arguments: Sequence[Expression], at: str) -> Expression:
    def apply(scope: Scope) -> Value:
        if name not in scope.functions:
            raise EvaluationError(f"{at}: unknown function called: {name}")
        if len(arguments) != 1:
            raise EvaluationError(f"{at}: {name}: expected 1 arguments, got {len(arguments)}")
        return scope.functions[name](int(_as_number(arguments[0](scope))))

    return apply


def _added(first: Expression, others: Sequence[tuple[str, Expression]]) -> Expression:
    def add(scope: Scope) -> Value:
        total = _as_number(first(scope))
        for sign, operand in others:
            total = _calculate(total, sign, _as_number(operand(scope)))
        return total

    return add


def _calculate(left: int | float, sign: str, right: int | float) -> int | float:
    """Apply the operator `sign`, converting `right` to the type of `left`.

    Integer division truncates toward zero, as in Go.
    """
    right = int(right) if isinstance(left, int) else float(right)
    match sign:
        case "+":
            return _bounded(left + right)
        case "-":
            return _bounded(left - right)
        case "*":
            return _bounded(left * right)
        case _ if not right:
            raise EvaluationError("division by zero")
        case "/" if isinstance(left, float):
            return _bounded(left / right)
        case "%" if isinstance(left, float):
            raise EvaluationError("the % operator requires integers")
    quotient = abs(int(left)) // abs(int(right))
    quotient = quotient if (left < 0) == (right < 0) else -quotient
    return quotient if sign == "/" else left - quotient * right


def _bounded(value: int | float) -> int | float:
    if abs(value) > INT_MAX:
        raise EvaluationError("number out of range")
    return value


def _as_number(value: Value) -> int | float:
    if not isinstance(value, str):
        return value
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", value):
        problem = f'strconv.ParseInt: parsing "{value}": invalid syntax'
        raise EvaluationError(f"__builtin_StringToInt: {problem}")
    return int(value)


def _as_text(value: Value) -> str:
    if isinstance(value, float):
        return str(int(value)) if value.is_integer() else repr(value)
    return str(value)
