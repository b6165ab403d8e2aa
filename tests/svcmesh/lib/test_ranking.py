from svcmesh.lib.ranking import TopMatches


def test_best_matches_are_retained_and_all_are_counted() -> None:
    best = TopMatches[int](3)
    for number in range(1000):
        best.add("node", 1 + number % 7, f"n{number}", number)
    assert [thing for _, _, thing in best.ranked()] == [0, 7, 14]
    assert best.totals == {"node": 1000}


def test_kinds_are_ordered_by_best_rank_and_ties_by_name_length() -> None:
    best = TopMatches[str](9)
    for kind, rank, name in (("node", 2, "a"), ("key", 1, "web-10"), ("key", 1, "web-2")):
        best.add(kind, rank, name, name)
    assert [(kind, name) for kind, _, name in best.ranked()] == [
        ("key", "web-2"), ("key", "web-10"), ("node", "a"),
    ]  # fmt: skip
