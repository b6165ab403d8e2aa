"""Each run of an agent gets indexes that earlier runs have not used."""

from random import Random

import pytest

from svcmesh.catalog.view.index_range import (
    NEW_FIRST_MAX,
    RESTART_SKIP_MAX,
    SAVED_MAX,
    first_index,
)


@pytest.mark.parametrize("saved", [1, SAVED_MAX])
def test_run_starts_shortly_after_the_saved_index(saved):
    assert saved < first_index(saved, Random(1)) <= saved + RESTART_SKIP_MAX


@pytest.mark.parametrize("saved", [0, SAVED_MAX + 1])
def test_run_without_a_usable_saved_index_starts_anywhere_in_the_range_of_new_agents(saved):
    assert RESTART_SKIP_MAX < first_index(saved, Random(1)) <= NEW_FIRST_MAX
