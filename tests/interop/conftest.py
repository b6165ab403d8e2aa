def pytest_itemcollected(item):
    is_marked = item.get_closest_marker("interop") or item.get_closest_marker("slow")
    assert is_marked, f"`make quick` skips this directory, so mark {item.nodeid} interop or slow"
