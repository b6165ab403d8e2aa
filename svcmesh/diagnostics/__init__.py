"""What is wrong, in sentences: `why`, `doctor`, `consistency`, and one list of problems for all.

The list is made in `findings.py`; `root_cause.py` says which problem has brought which about, and what
one would say on the phone. `svcmesh doctor`, the web page, `why`, metrics and alerts show that, and
have no opinion of their own. To have it know of another subject:

1. Write a module in `detectors/`: a frozen `Struct` of plain facts, and a function that takes them
   and a `ResultFilter`, and yields each `Problem` (`problems.py`) with what to do about it, without I/O.
   In sentences it calls nodes by `redaction.py`, never by their bare names: who may not read one is
   not told. Names in the fields `name` and `node` are left out by the list itself.
2. Give `Facts` a field for it, and `problems_of` a line, both in `findings.py`.
   A text stays the same as long as its problem does, so it has no ages: pages wait for news.
3. Gather the facts in `svcmesh/agent/diagnostics.py`, from who has them.
4. Say in `tests/svcmesh/diagnostics/detectors/` which facts are a problem.

`Subject` says what has the problem, for alerts and the page; it takes another one only for what is
neither an agent nor anything else that is listed there.
"""
