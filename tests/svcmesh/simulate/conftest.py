import gc

import pytest


@pytest.fixture(autouse=True)
def _keep_objects_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop a run from unfreezing the test suite's objects, which take half a second to scan."""
    monkeypatch.setattr(gc, "unfreeze", lambda: None)
