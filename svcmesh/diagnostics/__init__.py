"""Diagnostics: the list of cluster problems, and the `why`, `doctor` and `consistency` reports.

`findings.py` builds the list, `root_cause.py` links each problem to its cause, and `headline.py`
summarizes them in one line. They decide by the fields of `Problem`, never by its wording.
`svcmesh doctor`, the web UI, `why`, metrics and alerts all show this list and detect nothing
themselves. To add a detector:

1. Write a module in `detectors/` with a frozen `Struct` of facts, and a function without I/O
   that takes the facts and a `ResultFilter` and yields each `Problem` with advice. Format node
   names in messages with `redaction.py`, which hides nodes that the token cannot read. The
   `name` and `node` fields are redacted automatically.
2. In `findings.py`, add a field to `Facts` and a call to `problems_of`. Keep ages out of
   messages: blocking queries from the web UI return whenever a message changes.
3. Gather the facts in `svcmesh/agent/diagnostics.py`.
4. Add tests in `tests/svcmesh/diagnostics/detectors/`.

`Subject` classifies problems for alerts and the web UI. Add a member only if none fits.
"""
