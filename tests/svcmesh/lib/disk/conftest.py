import os

import pytest


@pytest.fixture(autouse=True)
def without_real_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the wait for the disk. These tests simulate crashes, so a real fsync adds only time."""
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, os.fstat)
