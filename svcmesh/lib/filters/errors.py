"""Errors in filter expressions. The messages match Consul's."""

from svcmesh.errors import SvcmeshError


class FilterError(SvcmeshError):
    """The filter expression is invalid, or does not fit the schema of the rows."""


class FilterSyntaxError(FilterError):
    """The filter expression cannot be parsed."""


class FilterTooLargeError(FilterSyntaxError):
    """The filter expression exceeds a size or nesting limit, which the message names."""
