from svcmesh.migration.cutover.survey import AgentReport, cutover_risks
from svcmesh.migration.host.protections import consul_protections

CONSUL = consul_protections(
    {"ServerMode": True, "VerifyIncoming": True, "ACLsEnabled": True, "ACLDefaultPolicy": "deny"}
)
ACLS_ON = frozenset({"acl { enabled = true }", "acl { enforce = true }"})


def test_servers_need_all_protections_of_consul_and_clients_need_its_acl_settings() -> None:
    reports = {
        "s1": AgentReport(is_server=True, protections=ACLS_ON),
        "s2": AgentReport(is_server=True, protections=CONSUL),
        "c1": AgentReport(is_server=False, protections=ACLS_ON),
    }
    assert [one.partition(": set ")[2] for one in cutover_risks(reports, CONSUL)] == [
        'acl { default_policy = "deny" } on c1, s1',
        "verify_incoming_rpc = true on s1",
    ]


def test_faults_are_listed_with_their_node() -> None:
    reports = {"s3": AgentReport(is_server=True, protections=CONSUL, faults=("disk is full",))}
    assert [*cutover_risks(reports, CONSUL)] == ["s3: disk is full"]
