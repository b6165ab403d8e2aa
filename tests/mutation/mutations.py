"""Find the possible mutations of a source file, and write chosen ones into it.

Only function bodies are mutated. Assertions, log calls and f-strings are left alone, as are
assignments whose deletion would only leave a name undefined.

A dropped condition is still evaluated, and the switch is called only if its value would change.
A test in which a guard never applies then does not reach that mutation, and need not run with it.
"""

import ast
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

Span = tuple[int, int | None, int, int | None]
Function = ast.FunctionDef | ast.AsyncFunctionDef

MOVED_BOUNDS = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
SWAPPED_FUNCTIONS = {"min": "max", "max": "min", "sum": "max", "any": "all", "all": "any"}
SWITCH = "_is_mutated"


class Forced(NamedTuple):
    """A condition, and the value that a mutation gives it."""

    span: Span
    value: bool


@dataclass(frozen=True, slots=True)
class Mutation:
    path: str
    span: Span
    """The first and last line, then the first and last column, of the original code."""
    original: str
    replacement: str | None
    """An expression, or None to delete the statement."""
    forced: Forced | None
    name: str
    """Identifies the mutation between runs, even if its line has moved."""

    @property
    def is_drop(self) -> bool:
        """Whether the mutation drops a condition or a statement."""
        return self.replacement is None or self.forced is not None

    def __str__(self) -> str:
        return f"{self.path}:{self.span[0]}: {_describe(self.original, self.replacement)}"


def _describe(original: str, replacement: str | None) -> str:
    return f"delete `{original}`" if replacement is None else f"`{original}` -> `{replacement}`"


def find_mutations(path: str, source: str) -> list[Mutation]:
    found: dict[tuple[Span, str], Mutation] = {}
    repeats: Counter[str] = Counter()
    for function, node, new, forced in _changes_below(ast.parse(source), None, set()):
        original, replacement = ast.unparse(node), new and ast.unparse(new)
        change = _describe(original, replacement)
        if (key := (_span(node), change)) not in found:
            name = f"{path} {function.name} {change}"
            repeats[name] += 1
            name = f"{name} {repeats[name]}"
            found[key] = Mutation(path, _span(node), original, replacement, forced, name)
    return list(found.values())


def insert_switches(source: str, mutations: Mapping[int, Mutation]) -> str:
    """Return `source` with each mutation added behind a call of `is_mutated` with its number."""
    tree = _SwitchInserter(mutations).visit(ast.parse(source))
    position = int(ast.get_docstring(tree) is not None)
    while getattr(tree.body[position], "module", None) == "__future__":
        position += 1
    line = f"from tests.mutation.switch import is_mutated as {SWITCH}"
    tree.body.insert(position, ast.parse(line).body[0])
    return ast.unparse(tree)


class _SwitchInserter(ast.NodeTransformer):
    def __init__(self, mutations: Mapping[int, Mutation]) -> None:
        self._at: dict[tuple[Span, bool], list[tuple[int, Mutation]]] = {}
        for number, mutation in mutations.items():
            key = ((mutation.forced or mutation).span, mutation.replacement is None)
            self._at.setdefault(key, []).append((number, mutation))

    def visit(self, node: ast.AST) -> ast.AST:
        self.generic_visit(node)
        if not isinstance(node, ast.expr | ast.stmt):
            return node
        for number, mutation in self._at.pop((_span(node), isinstance(node, ast.stmt)), []):
            is_mutated = _expression(f"{SWITCH}({number})")
            if mutation.replacement is None:
                node = ast.If(is_mutated, [ast.Pass()], [node])
            elif mutation.forced is None:
                node = ast.IfExp(is_mutated, _expression(mutation.replacement), node)
            elif mutation.forced.value:
                node = ast.BoolOp(ast.Or(), [node, is_mutated])
            else:
                node = ast.BoolOp(ast.And(), [node, _negated(is_mutated)])
        return node


def _changes_below(
    parent: ast.AST, function: Function | None, conditions: set[ast.expr]
) -> Iterator[tuple[Function, ast.expr | ast.stmt, ast.expr | None, Forced | None]]:
    """Yield each node to change, with its function and its replacement.

    `function` is the one around `parent`. `conditions` collects the expressions of which only the
    truth value is used.
    """
    if isinstance(parent, Function):
        function, children = parent, parent.body
    else:
        children = list(ast.iter_child_nodes(parent))
    for node in children:
        if isinstance(node, ast.Assert | ast.JoinedStr) or _is_log_call(node):
            continue
        if function is not None:
            if _is_deletable(node, function):
                yield function, node, None, None
            for condition in _conditions(node):
                conditions.add(condition)
                yield function, condition, _negated(condition), None
                for value in (False,) if isinstance(node, ast.While) else (False, True):
                    yield function, condition, ast.Constant(value), Forced(_span(condition), value)
            if isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not):
                conditions.add(node.operand)
            if isinstance(node, ast.BoolOp):
                conditions.update(node.values if node in conditions else [])
                for rest, forced in _dropped_operands(node, conditions):
                    yield function, node, rest, forced
            for replacement in _replacements(node):
                yield function, node, replacement, None
        yield from _changes_below(node, function, conditions)


def _dropped_operands(
    node: ast.BoolOp, conditions: set[ast.expr]
) -> Iterator[tuple[ast.expr, Forced | None]]:
    for operand in node.values:
        rest = [each for each in node.values if each is not operand]
        # In `name or "default"`, a boolean cannot stand in for an operand.
        is_boolean = operand in conditions or _is_boolean(operand)
        forced = Forced(_span(operand), isinstance(node.op, ast.And)) if is_boolean else None
        yield ast.BoolOp(node.op, rest) if len(rest) > 1 else rest[0], forced


def _is_boolean(node: ast.expr) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(ast.Not()):
            return True
    return False


def _conditions(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.If(test) | ast.IfExp(test) | ast.While(test) | ast.match_case(guard=test):
            return [] if test is None or isinstance(test, ast.Constant) else [test]
        case ast.comprehension(ifs=conditions):
            return conditions
    return []


def _replacements(node: ast.AST) -> Iterator[ast.expr]:
    match node:
        case ast.Compare(left, operators, right):
            yield _negated(node)
            for index, operator in enumerate(operators):
                if moved := MOVED_BOUNDS.get(type(operator)):
                    changed = [*operators[:index], moved(), *operators[index + 1 :]]
                    yield ast.Compare(left, changed, right)
        case ast.BinOp(left, ast.Add() | ast.Sub(), ast.Constant(1)):
            yield left
        case ast.Call(ast.Name(name), arguments, keywords) if name in SWAPPED_FUNCTIONS:
            yield ast.Call(ast.Name(SWAPPED_FUNCTIONS[name]), arguments, keywords)
            if name in ("min", "max") and len(arguments) > 1:
                yield from (each for each in arguments if not isinstance(each, ast.Starred))
            elif name in ("min", "max") and not keywords:
                yield ast.Call(ast.Name("sum"), arguments, [])
        case ast.Call(ast.Attribute(text, "lower" | "casefold"), []):
            yield text


def _is_deletable(node: ast.AST, function: Function) -> bool:
    match node:
        case ast.Expr(value):
            return not isinstance(value, ast.Constant)
        case ast.Assign([ast.Name(name)]):
            return any(
                _binds(other, name) and other.lineno < node.lineno for other in ast.walk(function)
            )
        case ast.Assign([ast.Attribute() | ast.Subscript()]):
            return function.name != "__init__"
        case ast.Return(value):
            return value is None
    return isinstance(node, ast.AugAssign | ast.Delete | ast.Raise | ast.Break | ast.Continue)


def _binds(node: ast.AST, name: str) -> bool:
    match node:
        case ast.Name(bound, ast.Store()) | ast.arg(bound):
            return bound == name
    return False


def _is_log_call(node: ast.AST) -> bool:
    match node:
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(name) | ast.Attribute(attr=name)))):
            return name.endswith("logger")
    return False


def _negated(condition: ast.expr) -> ast.expr:
    match condition:
        case ast.UnaryOp(ast.Not(), operand):
            return operand
    return ast.UnaryOp(ast.Not(), condition)


def _expression(text: str) -> ast.expr:
    return ast.parse(f"({text})", mode="eval").body


def _span(node: ast.expr | ast.stmt) -> Span:
    return node.lineno, node.end_lineno, node.col_offset, node.end_col_offset
