"""Consul's `?filter=` expression language, compiled to predicates over rows. No I/O.

`parser.py` parses an expression, `schema.py` describes the selectable fields of a row, and
`compiler.py` validates the expression against a schema and builds the predicate. Callers define the
schemas.
"""
