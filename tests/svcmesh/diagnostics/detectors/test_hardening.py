from svcmesh.diagnostics.detectors.hardening import HardeningFacts, hardening_problems


def test_sandbox_is_reported_only_if_programs_run_in_it() -> None:
    assert not [*hardening_problems(HardeningFacts(sandbox_drop_in="/relax.conf"), "n1")]
    assert not [*hardening_problems(HardeningFacts(program_count=1), "n1")]
    facts = HardeningFacts(sandbox_drop_in="/relax.conf", program_count=1)
    (problem,) = hardening_problems(facts, "n1")
    assert "/relax.conf" in problem.advice


def test_last_sentence_of_a_security_gap_becomes_the_advice() -> None:
    (problem,) = hardening_problems(HardeningFacts(gaps=["encrypt is not set. Set it"]), "n1")
    assert (problem.text, problem.advice) == ("encrypt is not set", "Set it.")
