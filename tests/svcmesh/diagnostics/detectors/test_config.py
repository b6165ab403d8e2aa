from svcmesh.diagnostics.detectors.config import ConfigFacts, config_problems


def test_files_that_are_wrong_or_wait_for_a_restart_are_named() -> None:
    assert list(config_problems(ConfigFacts(), "n1")) == []
    wrong, waiting = config_problems(ConfigFacts("a.hcl: line 3", 7.0, ("ports.http",)), "n1")
    assert "a.hcl: line 3" in wrong.text
    assert "ports.http" in waiting.text
