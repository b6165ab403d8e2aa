import pytest

from svcmesh.config import load_config
from svcmesh.config.advice import ConfigWarning
from svcmesh.config.security import server_tls_gaps
from svcmesh.diagnostics.detectors.hardening import HardeningFacts, hardening_problems


def test_sandbox_is_reported_only_if_programs_run_in_it() -> None:
    assert not [*hardening_problems(HardeningFacts(sandbox_drop_in="/relax.conf"), "n1")]
    assert not [*hardening_problems(HardeningFacts(program_count=1), "n1")]
    facts = HardeningFacts(sandbox_drop_in="/relax.conf", program_count=1)
    (problem,) = hardening_problems(facts, "n1")
    assert "/relax.conf" in problem.advice


def test_advice_of_a_security_gap_can_have_several_sentences() -> None:
    gap = ConfigWarning("encrypt is not set", "Set it. Then restart")
    (problem,) = hardening_problems(HardeningFacts(gaps=[gap]), "n1")
    assert (problem.text, problem.advice) == ("encrypt is not set", "Set it. Then restart.")


@pytest.mark.parametrize("role", ["client", "server"])
def test_auto_encrypt_warnings_have_a_summary_and_advice(role: str) -> None:
    settings = f"""
        data_dir = "/x" bind_addr = "10.0.0.1" server = {str(role == "server").lower()}
        ca_file = "ca" cert_file = "cert" key_file = "key"
        verify_incoming = true verify_server_hostname = true
        auto_encrypt {{ allow_tls = true }}
    """
    gaps = [*server_tls_gaps(load_config({"hcl": [settings]}, []))]
    (problem,) = hardening_problems(HardeningFacts(gaps=gaps), "n1")
    assert problem.text.startswith("auto_encrypt.allow_tls ")
    assert problem.advice.startswith("Set cert_file" if role == "client" else "Enable ACLs")
