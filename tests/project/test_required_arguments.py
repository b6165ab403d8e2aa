"""No internal constructor has a default that only tests use.

Such a default often turns a safeguard off, and hides the mistake if the wiring omits the argument.
Put the default in `tests/support/builders.py` instead. The public libraries are exempt.
"""

import ast
import re
from collections import defaultdict
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PUBLIC = ("svcmesh/client/", "svcmesh/testing", "svcmesh/simulate/")
MAY_HAVE_DEFAULT = re.compile(r"def __init__\((?:(?!\) -> None:)[^=])*=")
"""Finds the few files that are worth parsing."""


def defaults_that_every_call_replaces(sources):
    """Return CLASS.ARGUMENT for each such default. `sources` maps paths to their source code."""
    constructors = [
        (node.name, init.args)
        for path, source in sources.items()
        if path.startswith("svcmesh/") and not path.startswith(PUBLIC)
        if MAY_HAVE_DEFAULT.search(source)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.ClassDef) and not node.name.endswith("Error")
        for init in node.body
        if getattr(init, "name", "") == "__init__" and optional(init.args)
    ]
    calls, spellings = defaultdict(list), [f"{name}(" for name, _ in constructors]
    for source in sources.values():
        if any(spelling in source for spelling in spellings):
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Call):
                    name = getattr(node.func, "id", None) or getattr(node.func, "attr", "")
                    calls[name].append(node)
    return [
        f"{name}.{argument}"
        for name, parameters in constructors
        for argument in optional(parameters)
        if calls[name] and all(argument in passed(call, parameters) for call in calls[name])
    ]


def optional(parameters):
    positional = parameters.args[len(parameters.args) - len(parameters.defaults) :]
    keywords = zip(parameters.kwonlyargs, parameters.kw_defaults, strict=True)
    return [one.arg for one in positional] + [one.arg for one, default in keywords if default]


def passed(call, parameters):
    keywords = [keyword.arg for keyword in call.keywords]
    if None in keywords:
        return optional(parameters)
    return [one.arg for one in parameters.args[1 : len(call.args) + 1]] + keywords


@pytest.mark.slow
def test_no_internal_constructor_has_a_default_that_only_tests_use():
    paths = [*ROOT.glob("svcmesh/**/*.py"), *ROOT.glob("cli/**/*.py")]
    sources = {path.relative_to(ROOT).as_posix(): path.read_text() for path in paths}
    assert defaults_that_every_call_replaces(sources) == []


@pytest.mark.parametrize(
    ("calls", "found"),
    [
        ("Api(1, rate=2)", ["Api.acl", "Api.rate"]),
        ("Api(**options)", ["Api.acl", "Api.rate"]),
        ("Api(1); api.Api(acl=1, rate=2)", ["Api.acl"]),
        ("Api()", []),
    ],
)
def test_default_is_found_unless_a_call_relies_on_it(calls, found):
    source = f"class Api:\n def __init__(self, acl=None, *, rate=None): ...\n{calls}"
    assert defaults_that_every_call_replaces({"svcmesh/api.py": source}) == found


def test_no_parameter_or_field_defaults_to_all_permissions():
    default = re.compile(r"Authorizer[^=\n]* = EVERYTHING")
    assert [
        path.name for path in ROOT.glob("svcmesh/**/*.py") if default.search(path.read_text())
    ] == []
