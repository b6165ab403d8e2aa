"""A long name or list costs the catalog view linear time."""

from collections.abc import Callable

import pytest

from svcmesh.catalog.history.edits import service_edits
from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.view.queries import QueryTable
from tests.support.growth import FACTOR, RATIO_MAX, TRIALS, cpu_time_s
from tests.svcmesh.queries.records import query_record


def find_template(name_length: int) -> None:
    queries = QueryTable()
    queries.put(query_record("geo-", template_type="name_prefix_match"), index=1)
    assert queries.template_for("geo-" + "x" * name_length) is not None


def replace_tags(count: int) -> None:
    old, new = (
        ServiceRecord("web", "web", tuple(f"{prefix}{number}" for number in range(count)))
        for prefix in "ab"
    )
    assert service_edits(old, new)


@pytest.mark.parametrize(("work", "size"), [(find_template, 10_000), (replace_tags, 1000)])
def test_cpu_time_is_linear_in_the_input(work: Callable[[int], None], size: int) -> None:
    def cpu_s(size: int) -> float:
        return cpu_time_s(work, size)

    assert any(cpu_s(FACTOR * size) <= RATIO_MAX * cpu_s(size) for _ in range(TRIALS))
