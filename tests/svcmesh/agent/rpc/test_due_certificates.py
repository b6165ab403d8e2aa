"""The log, the gossip tag, `doctor` and the metric agree on whether a certificate is due."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from svcmesh.agent.diagnostics import DiagnosticsCollector
from svcmesh.diagnostics.detectors.certificates import certificate_problems
from svcmesh.diagnostics.member_summary import AUTHORITY_TAG, CERTIFICATE_TAG
from svcmesh.net.tls.certificate import Certificate
from svcmesh.net.tls.contexts import RpcStatus
from tests.svcmesh.net.tls.agents import SERVER, material
from tests.svcmesh.net.tls.certificates import make_certificate


def agent(certificates, presented=None):
    """Return the parts of an agent that its certificate diagnostics use."""
    server = SimpleNamespace(name="s1", address="address")
    return SimpleNamespace(
        node="n1",
        tls=SimpleNamespace(certificates=certificates),
        calls=SimpleNamespace(peer_certificate_expiries=lambda: {"address": presented}),
        store=SimpleNamespace(known_servers=lambda: [server]),
    )


def problems(parts, announced):
    facts = DiagnosticsCollector._certificates(parts, SimpleNamespace(expiries=announced))
    return len([*certificate_problems(facts, now_utc=datetime.now(UTC).timestamp())])


@pytest.mark.parametrize("is_authority", [False, True])
@pytest.mark.parametrize(
    ("days", "is_due"),
    [((0, 3), False), ((-2.9, 1.1), False), ((-3.1, 0.9), True), ((-2, -1), True),
     ((-334, 30.1), False), ((-335, 29.9), True)],
)  # fmt: skip
def test_certificate_is_due_in_its_last_30_days_and_last_quarter(
    tmp_path, caplog, days, is_due, is_authority
):
    ca_days, own_days = (days, (-1, 900)) if is_authority else ((-1, 900), days)
    make_certificate(tmp_path, "ca", days=ca_days)
    make_certificate(tmp_path, "own", issuer="ca", days=own_days, names=(SERVER,))
    tls = material(tmp_path, "own")
    tags = DiagnosticsCollector._expiry_tags(agent(tls.certificates))
    assert ("certificate expire" in caplog.text) is is_due
    assert bool(tags[AUTHORITY_TAG if is_authority else CERTIFICATE_TAG]) is is_due
    assert problems(agent(tls.certificates), {}) == is_due
    assert RpcStatus(tls, tuple).is_certificate_due is (is_due and not is_authority)


def test_certificate_of_a_server_is_a_problem_once_announced_or_expired():
    soon, past = ((datetime.now(UTC) + timedelta(days)).timestamp() for days in (1, -1))
    assert problems(agent((), soon), {}) == 0
    assert problems(agent((), soon), {("s1", CERTIFICATE_TAG): soon}) == 1
    assert problems(agent((), past), {}) == 1


def test_doctor_names_the_certificate_of_a_chain_that_has_expired():
    chain = Certificate("own.pem", datetime.now(UTC), position=2, subject="CN=old")
    [facts] = DiagnosticsCollector._certificates(agent([chain]), SimpleNamespace(expiries={}))
    assert facts.description == 'its chain certificate number 2 "CN=old" (own.pem)'
