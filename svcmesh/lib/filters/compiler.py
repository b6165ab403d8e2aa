"""Compiles a filter expression against a schema into a predicate over rows."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, assert_never

from svcmesh.lib.filters.errors import FilterError, FilterTooLargeError
from svcmesh.lib.filters.parser import parse
from svcmesh.lib.filters.schema import (
    Field,
    Flag,
    Group,
    GroupList,
    Number,
    Read,
    Schema,
    Text,
    TextList,
    ValueMap,
)
from svcmesh.lib.filters.syntax import AllOf, AnyOf, Expression, Match, Not, Operator
from svcmesh.lib.golang.formats import parse_bool
from svcmesh.lib.golang.regex import GoRegexError, compile_go_regex
from svcmesh.lib.golang.strings import parse_int, quote

REGEXES_MAX: Final = 16
"""Maximum regular expressions per filter, so that testing a row cannot stall the event loop."""

# Any: rows of whatever type the schema is for.
RowPredicate = Callable[[Any], bool]


_NEGATED: Final = {
    Operator.NOT_EQUAL: Operator.EQUAL,
    Operator.NOT_IN: Operator.IN,
    Operator.IS_NOT_EMPTY: Operator.IS_EMPTY,
    Operator.NOT_MATCHES: Operator.MATCHES,
}

_FALSE_WITHOUT_KEY: Final = frozenset((Operator.EQUAL, Operator.IN, Operator.IS_NOT_EMPTY))
"""Operators that evaluate to false if the selected map key is missing. All others are true."""


def compile_filter(expression: str, schema: Schema) -> RowPredicate:
    """Compile a filter expression into a function that tests whether a row matches.

    Raises:
        FilterSyntaxError: The expression is malformed or exceeds a limit.
        FilterError: A selector is not in `schema`, or an operator or value does not suit its field.
    """
    tree = parse(expression)
    if _regex_count(tree) > REGEXES_MAX:
        raise FilterTooLargeError(f"the filter has more than {REGEXES_MAX} regular expressions")
    return _compile(tree, schema)


def _regex_count(tree: Expression) -> int:
    match tree:
        case Match():
            return tree.operator in (Operator.MATCHES, Operator.NOT_MATCHES)
        case Not():
            return _regex_count(tree.operand)
        case AllOf() | AnyOf():
            return sum(map(_regex_count, tree.operands))
        case _:
            assert_never(tree)


def _compile(tree: Expression, schema: Schema) -> RowPredicate:
    match tree:
        case Match():
            return _match_test(tree, 0, schema)
        case Not():
            operand = _compile(tree.operand, schema)
            return lambda row: not operand(row)
        case AllOf():
            all_tests = [_compile(operand, schema) for operand in tree.operands]
            return lambda row: all(test(row) for test in all_tests)
        case AnyOf():
            any_tests = [_compile(operand, schema) for operand in tree.operands]
            return lambda row: any(test(row) for test in any_tests)
        case _:
            assert_never(tree)


def _match_test(match: Match, depth: int, schema: Schema) -> RowPredicate:
    """Build the predicate for `match`, looking up name number `depth` of its selector in `schema`.

    The earlier names of the selector have led to `schema`.
    """
    field = schema.get(match.selector[depth])
    if field is None:
        raise _invalid_selector(match, depth)
    return _field_test(match, depth + 1, field)


def _field_test(match: Match, depth: int, field: Field) -> RowPredicate:
    if depth == len(match.selector):
        return _leaf_test(match, field)
    match field:
        case Group():
            return _group_test(field.read, _match_test(match, depth, field.fields))
        case GroupList():
            return _element_test(field.read, _match_test(match, depth, field.fields))
        case ValueMap():
            of_value = _field_test(match, depth + 1, field.of)
            without_key = match.operator not in _FALSE_WITHOUT_KEY
            return _entry_test(field.read, match.selector[depth], of_value, without_key)
        case Text() | Number() | Flag() | TextList():
            raise _invalid_selector(match, depth)
        case _:
            assert_never(field)


def _group_test(read: Read, inner: RowPredicate) -> RowPredicate:
    return lambda row: inner(read(row))


def _element_test(read: Callable[[Any], Iterable[Any]], of_element: RowPredicate) -> RowPredicate:
    return lambda row: any(of_element(element) for element in read(row))


def _entry_test(
    read: Callable[[Any], Mapping[str, Any]], key: str, of_value: RowPredicate, without_key: bool
) -> RowPredicate:
    def test(row: Any) -> bool:  # noqa: ANN401 - as `RowPredicate`
        values = read(row)
        return of_value(values[key]) if key in values else without_key

    return test


def _leaf_test(match: Match, field: Field) -> RowPredicate:
    operator = _NEGATED.get(match.operator, match.operator)
    test = _positive_test(match, operator, field)
    if operator is match.operator:
        return test
    return lambda row: not test(row)


def _positive_test(match: Match, operator: Operator, field: Field) -> RowPredicate:
    test: RowPredicate | None
    match field:
        case Text():
            test = _text_test(field.read, operator, match.value or "")
        case Number() if operator is Operator.EQUAL:
            test = _equality_test(field.read, _coerced(match, parse_int))
        case Flag() if operator is Operator.EQUAL:
            test = _equality_test(field.read, _coerced(match, parse_bool))
        case TextList():
            test = _container_test(field.read, operator, match.value or "")
        case ValueMap():
            test = _container_test(field.keys or field.read, operator, match.value or "")
        case GroupList() if operator is Operator.IS_EMPTY:
            test = _container_test(field.read, operator, "")
        case Number() | Flag() | Group() | GroupList():
            test = None
        case _:
            assert_never(field)
    if test is None:
        shown = quote(".".join(match.selector))
        raise FilterError(f'Invalid match operator "{match.operator}" for selector {shown}')
    return test


def _equality_test(read: Callable[[Any], object], value: object) -> RowPredicate:
    return lambda row: read(row) == value


def _text_test(read: Callable[[Any], str], operator: Operator, value: str) -> RowPredicate | None:
    match operator:
        case Operator.EQUAL:
            return lambda row: read(row) == value
        case Operator.IN:
            return lambda row: value in read(row)
        case Operator.MATCHES:
            search = _compile_regex(value)
            return lambda row: search(read(row))
        case _:
            return None


def _compile_regex(pattern: str) -> Callable[[str], bool]:
    """Return a function that tests whether `pattern` matches anywhere in a string."""
    try:
        return compile_go_regex(pattern)
    except GoRegexError as error:
        text = f"Failed to compile regular expression {quote(pattern)}: {error}"
        raise FilterError(text) from None


def _container_test(
    read: Callable[[Any], Any], operator: Operator, value: str
) -> RowPredicate | None:
    match operator:
        case Operator.IN:
            return lambda row: value in read(row)
        case Operator.IS_EMPTY:
            return lambda row: not read(row)
        case _:
            return None


def _coerced[Value: (int, bool)](match: Match, parse_value: Callable[[str], Value]) -> Value:
    value = match.value or ""
    try:
        return parse_value(value)
    except ValueError as error:
        shown = quote(".".join(match.selector))
        raise FilterError(
            f"Failed to coerce value {quote(value)} for selector {shown}: {error}"
        ) from None


def _invalid_selector(match: Match, depth: int) -> FilterError:
    return FilterError(f"Selector {quote('.'.join(match.selector[: depth + 1]))} is not valid")
