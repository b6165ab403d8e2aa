"""Hypothesis strategies shared by the tests of several packages."""

from hypothesis import strategies as st


def values[T](kind: type[T], **fields: st.SearchStrategy[object]) -> st.SearchStrategy[T]:
    """Return a strategy for `kind` that draws `fields` and uses defaults for all other fields.

    `st.builds` would also draw the other fields of a `msgspec.Struct`.
    """
    return st.fixed_dictionaries(fields).map(lambda drawn: kind(**drawn))
