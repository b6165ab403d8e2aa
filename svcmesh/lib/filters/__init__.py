"""Filter expressions: Consul's `?filter=` language, from its text to a test of one row. No I/O.

`parser.py` reads the text, `schema.py` says what can be selected in a row, `compiler.py` checks the
one against the other and makes the test. What rows there are is their owner's business.
"""
