from collections import Counter

import pytest

LONGEST = ("test_bad_network.py", "test_service_alerts.py", "test_rollout.py")
"""Files that take minutes, although they have few tests."""


def pytest_itemcollected(item):
    is_marked = item.get_closest_marker("interop") or item.get_closest_marker("slow")
    assert is_marked, f"`make quick` skips this directory, so mark {item.nodeid} interop or slow"


@pytest.hookimpl(trylast=True)  # after the selection by marker
def pytest_collection_modifyitems(config, items):
    """Start the longest files first, so that the workers finish at about the same time."""
    if config.option.markexpr.startswith("interop"):
        counts = Counter(item.path for item in items)
        items.sort(key=lambda item: (item.path.name not in LONGEST, -counts[item.path], item.path))
