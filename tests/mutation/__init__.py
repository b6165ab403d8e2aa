"""`make mutate`: break the source in small ways, and list the changes that no test notices.

`selection.py` chooses the lines and the test files, and `mutations.py` finds the possible changes.
`__main__.py` writes all chosen changes into a copy of the checkout, each behind a call to
`switch.py`. It then starts pytest there with `plugin.py`, which turns them on one at a time.

The maintained libraries do not fit. mutmut 3.10 skips properties and most other decorated
functions, and has no way to add operators. Cosmic Ray 8.9 runs one fixed test command for every
mutation, whichever tests reach the line. Neither swaps `min`, `max` and `sum`.
"""
