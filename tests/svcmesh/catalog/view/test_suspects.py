"""The nodes that a cut-off agent omits. Each letter is the node of one instance."""

import pytest

from svcmesh.catalog.view.suspects import Suspects


def cut_off(suspected=""):
    suspects = Suspects()
    suspects.set_reach(silent=frozenset("wxyz"), reached=frozenset("abc"))
    for name in suspected:
        suspects.update(name, is_suspected=True)
    return suspects


@pytest.mark.parametrize(
    ("nodes", "suspected", "omitted"),
    [
        ("awxyz", "", "wxyz"),
        ("wxyz", "", ""),
        ("wxyz", "w", "w"),
        ("wxyz", "wxy", ""),
        pytest.param("Ewx", "", "", id="an external node does not count as reached"),
        pytest.param("Eawx", "", "wx", id="an external node is not omitted"),
        pytest.param("bwxy", "b", "b", id="a suspected node does not count as reached"),
        ("abwx", "b", "bwx"),
        ("abbwx", "b", "wx"),
    ],
)
def test_silent_nodes_are_omitted_if_an_instance_is_in_reach(nodes, suspected, omitted):
    assert cut_off(suspected).nodes_to_omit(nodes) == set(omitted)


def test_silent_nodes_stay_if_the_instances_in_reach_are_failing():
    assert cut_off("w").nodes_to_omit("awxy", are_healthy=False) == {"w"}


def test_silent_nodes_are_not_suspected():
    assert cut_off("b").names == {"b"}


def test_setting_turns_omitting_off_and_on():
    suspects = cut_off("b")
    suspects.configure(is_omitting=False)
    assert (suspects.nodes_to_omit("abwx"), suspects.avoided) == (set(), set())
    suspects.configure(is_omitting=True)
    assert suspects.nodes_to_omit("abwx") == set("bwx")


def test_suspicion_outlasts_the_silence_of_its_node():
    suspects, changed = cut_off("w"), []
    suspects.listen(changed.append)
    suspects.set_reach(silent=frozenset(), reached=frozenset())
    assert (suspects.avoided, changed) == ({"w"}, [*"wxyz"])


def test_listeners_learn_of_a_node_that_is_reached_later():
    suspects, changed = cut_off(), []
    suspects.listen(changed.append)
    suspects.set_reach(silent=frozenset("wxyz"), reached=frozenset("abcd"))
    assert changed == ["d"]
