"""Prepared query templates: one definition that serves every name with a given prefix.

Strings in the `Service` block can refer to the requested name and to the groups that a regular
expression captures from it. Compiled templates are cached by their record.
"""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.records import QueryRecord
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.regex import GoRegexError, compile_go_groups
from svcmesh.lib.loop.bounded_dict import bounded_cache
from svcmesh.queries.interpolation import (
    EvaluationError,
    Expression,
    SyntaxProblemError,
    evaluate,
    parse,
)

NAME_PREFIX_MATCH: Final = "name_prefix_match"
"""The only supported template type."""

TEMPLATES_MAX: Final = 1024
"""Size of the LRU cache of compiled templates."""


class TemplateError(SvcmeshError):
    """A template cannot be compiled, or cannot be rendered for a name."""


class Template:
    """A compiled prepared query template, which can be rendered for a requested name."""

    def __init__(self, record: QueryRecord) -> None:
        """Compile the template, and validate it by rendering it for its own name.

        Raises:
            TemplateError: The type, the regular expression or an interpolation is invalid.
        """
        if record.template_type != NAME_PREFIX_MATCH:
            raise TemplateError(f"Bad Template.Type '{record.template_type}'")
        self._record = record
        self._texts: dict[str, tuple[str, Expression]] = {}
        """The source and parsed expression of each string that contains `$`, by field path."""
        _fill(record, self._compile)
        self._groups: Callable[[str], tuple[str, ...]] = lambda _: ()
        if record.template_regexp:
            try:
                self._groups = compile_go_groups(record.template_regexp)
            except GoRegexError as error:
                raise TemplateError(f"Bad Regexp: {error}") from None
        self.render(record.name)

    def render(self, name: str) -> QueryRecord:
        """Return the query with its strings interpolated for the requested `name`.

        Raises:
            TemplateError: An expression cannot be evaluated for this name.
        """
        prefix, groups = self._record.name, self._groups(name)
        names = {
            "name.full": name,
            "name.prefix": prefix,
            "name.suffix": name.removeprefix(prefix),
            # Network segments exist only in Consul Enterprise.
            "agent.segment": "",
        }

        def match(number: int) -> str:
            return groups[number] if 0 <= number < len(groups) else ""

        def render(at: str, text: str) -> str:
            if at not in self._texts:
                return text
            try:
                return evaluate(self._texts[at][1], names, {"match": match})
            except EvaluationError as error:
                problem = f"Bad evaluation for '{text}' in Service.{at}: {error}"
                raise TemplateError(problem) from None

        query = _fill(self._record, render)
        if query.removes_empty_tags:
            # As in Consul, the result is a list even if `Tags` was null.
            query = replace(query, tags=tuple(tag for tag in query.tags or () if tag))
        return query

    def _compile(self, at: str, text: str) -> str:
        if "$" in text:
            try:
                self._texts[at] = text, parse(text)
            except SyntaxProblemError as error:
                problem = f"Bad format '{text}' in Service.{at}: {error}"
                raise TemplateError(problem) from None
        return text


@bounded_cache(TEMPLATES_MAX)
def compiled(record: QueryRecord) -> Template:
    """Return the compiled template for `record`. Raise `TemplateError` if it is invalid."""
    return Template(record)


def _fill(record: QueryRecord, new: Callable[[str, str], str]) -> QueryRecord:
    """Return `record` with each string of its `Service` block replaced by `new(field, text)`."""

    def texts(at: str, given: Iterable[str] | None) -> tuple[str, ...] | None:
        if given is None:
            return None
        return tuple(new(f"{at}[{place}]", text) for place, text in enumerate(given))

    def pairs(
        at: str, given: tuple[tuple[str, str], ...] | None
    ) -> tuple[tuple[str, str], ...] | None:
        if given is None:
            return None
        return tuple((key, new(f"{at}[{key}]", value)) for key, value in given)

    return replace(
        record,
        service=new("Service", record.service),
        datacenters=texts("Failover.Datacenters", record.datacenters),
        ignored_checks=texts("IgnoreCheckIDs", record.ignored_checks),
        near=new("Near", record.near),
        tags=texts("Tags", record.tags),
        node_meta=pairs("NodeMeta", record.node_meta),
        service_meta=pairs("ServiceMeta", record.service_meta),
    )
