"""A startup error appears once on a terminal, and always reaches a log file or syslog."""

import pytest

from svcmesh.agent import process
from svcmesh.config import load_config


@pytest.mark.parametrize(
    ("is_terminal", "flags", "is_logged"),
    [
        (False, {}, True),
        (True, {}, False),
        (True, {"log-file": "agent.log"}, True),
        (True, {"syslog": True}, True),
    ],
)
def test_startup_error_is_logged_unless_the_only_log_is_a_terminal(
    monkeypatch, caplog, is_terminal, flags, is_logged
):
    def fail(*_):
        raise OSError("disk is full")

    monkeypatch.setattr(process, "set_up_logging", fail)
    monkeypatch.setattr(process, "announce", lambda *_: None)
    monkeypatch.setattr("os.isatty", lambda _: is_terminal)
    assert process.run(load_config({"dev": True, **flags}, [])) == 1
    assert ("disk is full" in caplog.text) is is_logged
