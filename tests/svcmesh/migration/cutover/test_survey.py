from svcmesh.migration.cutover.survey import AgentReport, cutover_risks
from svcmesh.migration.host.protections import consul_protections
from tests.svcmesh.migration.host.running_consul import CONSUL_1_8, GOSSIP, without

CONSUL = consul_protections(
    CONSUL_1_8
    | {"ServerMode": True, "VerifyIncoming": True, "ACLsEnabled": True, "ACLDefaultPolicy": "deny"}
)
ACLS_ON = frozenset(
    {*GOSSIP, "acl { enabled = true }", "acl { enforce = true }", 'default_intention_policy = ""'}
)


def test_servers_need_all_protections_of_consul_and_clients_need_its_acl_settings() -> None:
    reports = {
        "s1": AgentReport(is_server=True, protections=ACLS_ON),
        "s2": AgentReport(is_server=True, protections=CONSUL.enabled),
        "c1": AgentReport(is_server=False, protections=ACLS_ON),
    }
    assert [one.partition(": set ")[2] for one in cutover_risks(reports, CONSUL)] == [
        'acl { default_policy = "deny" } on c1, s1',
        "verify_incoming_rpc = true on s1",
    ]


def test_faults_are_listed_with_their_node() -> None:
    reports = {
        "s3": AgentReport(is_server=True, protections=CONSUL.enabled, faults=("disk is full",))
    }
    assert [*cutover_risks(reports, CONSUL)] == ["s3: disk is full"]


def test_setting_that_consul_does_not_report_is_a_risk_where_it_is_off() -> None:
    consul = consul_protections(without(CONSUL_1_8, "EncryptVerifyIncoming"))
    reports = {
        "s1": AgentReport(is_server=True, protections=frozenset(GOSSIP)),
        "s2": AgentReport(is_server=True, protections=consul.enabled),
    }
    (risk,) = cutover_risks(reports, consul)
    assert risk.endswith("If they have it, set encrypt_verify_incoming = true on s2")


def test_client_needs_the_default_intention_policy_of_consul() -> None:
    consul = consul_protections(CONSUL_1_8 | {"DefaultIntentionPolicy": "deny"})
    (risk,) = cutover_risks({"c1": AgentReport(False, frozenset())}, consul)
    assert risk.endswith('set default_intention_policy = "deny" on c1')
