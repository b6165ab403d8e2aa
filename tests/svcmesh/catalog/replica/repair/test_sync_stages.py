"""Properties of the table of sync stages, and its agreement with the specification."""

import re
from pathlib import Path

import pytest

from svcmesh.catalog.replica.repair.sync_stages import TRANSITIONS, Stage, Sync, Transition

SPECIFICATION = (Path(__file__).parents[5] / "svcmesh/catalog/README.md").read_text()


def last_column(name):
    return re.search(rf"^\| `{name}` \| [^|`]+ \| ([^|]+) \|$", SPECIFICATION, re.MULTILINE)[1]


@pytest.mark.parametrize("stage", Stage)
def test_specification_says_what_readers_see_in_each_stage(stage):
    assert last_column(stage.name) == f"`{stage.sync.name}`"


@pytest.mark.parametrize("transition", Transition)
def test_specification_lists_the_changes_of_each_transition(transition):
    text = last_column(transition.name)
    listed = {Stage[old]: Stage[new] for old, new in re.findall(r"`(\w+)` to `(\w+)`", text)}
    if rest := re.search(r"[Aa]ny stage (that has not synced )?to `(\w+)`", text):
        listed |= {old: Stage[rest[2]] for old in Stage if not (rest[1] and old.has_synced)}
    changes = {old: new for old, new in TRANSITIONS[transition].items() if old is not new}
    assert changes == {old: new for old, new in listed.items() if old is not new}


@pytest.mark.parametrize("stage", [stage for stage in Stage if stage.lacks_records])
def test_timeout_never_completes_a_catalog_that_may_lack_records(stage):
    assert stage.after(Transition.STOP_WAITING).sync is Sync.PARTIAL


@pytest.mark.parametrize("transition", [one for one in Transition if one.name != "START_OVER"])
def test_agent_that_has_synced_with_its_cluster_never_becomes_partial(transition):
    assert all(stage.after(transition).has_synced for stage in Stage if stage.has_synced)
