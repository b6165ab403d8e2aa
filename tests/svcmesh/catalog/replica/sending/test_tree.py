"""The broadcast tree spans its members, with a bounded number of children."""

from functools import reduce

import pytest

from svcmesh.catalog.replica.sending.tree import DEPTH_MAX, BroadcastTree


def tree_of(names):
    return reduce(BroadcastTree.with_member, names, BroadcastTree())


def edges(tree, names):
    """Return the (parent, child, child's depth) triples that a walk from the root finds."""
    (root,) = [name for name in names if tree.parent(name) is None]
    found, todo = [], [(root, 0)]
    while todo:
        parent, depth = todo.pop()
        children = tree.subtree(parent, depth).children
        assert len(children) <= 8
        found += [(parent, child, depth + 1) for child in children]
        todo += [(child, depth + 1) for child in children]
    return found


@pytest.mark.parametrize("size", [1, 2, 9, 100, 2000])
def test_every_member_but_the_root_is_the_child_of_its_parent(size):
    names = [f"node-{n}" for n in range(size)]
    tree = tree_of(names)
    found = edges(tree, names)
    assert len(found) == len({child for _, child, _ in found}) == size - 1
    assert all(tree.parent(child) == parent and depth <= 7 for parent, child, depth in found)


def test_tree_does_not_depend_on_the_order_of_joins():
    names = [f"node-{n}" for n in range(200)]
    other = tree_of(["gone", *reversed(names), *names]).without_member("gone")
    assert edges(other, names) == edges(tree_of(names), names)


def test_removing_a_member_changes_few_edges():
    names = [f"node-{n}" for n in range(300)]
    tree = tree_of(names)
    before = set(edges(tree, names))
    for name in names[:30]:
        smaller = tree.without_member(name)
        assert name in tree
        assert name not in smaller
        assert len(set(edges(smaller, set(names) - {name})) - before) <= 32


def test_checksum_differs_only_for_the_ancestors_of_a_missing_member():
    names = [f"node-{n}" for n in range(300)]
    tree = tree_of(names)
    found = edges(tree, names)
    _, leaf, leaf_depth = max(found, key=lambda edge: edge[2])
    smaller = tree.without_member(leaf)
    depths = [
        depth
        for _, name, depth in found
        if tree.subtree(name, depth).checksum != smaller.subtree(name, depth).checksum
    ]
    assert sorted(depths) == list(range(1, leaf_depth))


def test_repeated_join_and_removal_of_a_non_member_change_nothing():
    names = [f"node-{n}" for n in range(20)]
    tree = tree_of(names)
    for other in (tree.with_member(names[0]), tree.without_member("stranger")):
        assert edges(other, names) == edges(tree, names)
        assert all(other.subtree(name, 0) == tree.subtree(name, 0) for name in names)


def test_ancestors_and_subtrees_are_defined_for_any_name_and_depth():
    assert BroadcastTree().ancestors("stranger") == ()
    tree = tree_of(f"node-{n}" for n in range(20))
    assert tree.subtree("node-0", DEPTH_MAX + 1).children == ()
    for name in (f"stranger-{n}" for n in range(50)):
        assert name not in tree
        assert tree.ancestors(name) == tree.with_member(name).ancestors(name)
