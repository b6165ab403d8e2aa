import sys
from types import SimpleNamespace

import pytest

from svcmesh.client.threads import start_thread


@pytest.mark.parametrize("has_threads", [0, 1])
def test_uwsgi_without_threads_causes_a_warning(monkeypatch, recwarn, has_threads):
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(has_threads=has_threads))
    start_thread(lambda: None, "test")()
    assert any("enable-threads" in str(one.message) for one in recwarn) != has_threads
