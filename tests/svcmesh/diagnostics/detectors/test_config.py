from svcmesh.diagnostics.detectors.config import ConfigFacts, config_problems


def test_failed_reload_and_pending_restart_are_reported() -> None:
    assert list(config_problems(ConfigFacts(), "n1")) == []
    wrong, waiting = config_problems(ConfigFacts("a.hcl: line 3", 7.0, ("ports.http",)), "n1")
    assert "a.hcl: line 3" in wrong.text
    assert "ports.http" in waiting.text
