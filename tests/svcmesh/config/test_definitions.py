"""Services, checks and watches in configuration files."""

import pytest

from svcmesh.catalog.records import MeshServiceRecord
from svcmesh.config.sources import read_files
from svcmesh.services.definitions.services import sidecar_of
from svcmesh.services.definitions.watches import HttpHandler, ScriptHandler
from tests.svcmesh.config.conftest import Write, load, load_error


def test_repeated_service_blocks_are_all_registered(write: Write) -> None:
    path = write("a.hcl", 'service { name = "a" } service { name = "b" } services { name = "c" }')
    assert [service.name for service in load(path).services] == ["a", "b", "c"]


def test_watches_with_commands_need_no_setting(write: Write) -> None:
    text = """
        watches = [
          { type = "key" key = "a/b" args = ["/bin/notify", "x"] },
          { type = "service" service = "web" tag = "blue" datacenter = "dc2" handler = "a $1" },
          { type = "checks" handler_type = "http"
            http_handler_config { path = "http://127.0.0.1/" timeout = "5s" header { a = ["b"] } } }
        ]
    """
    config = load(write("1.hcl", text))
    first, second, third = config.watches
    assert (first.request.path, first.handler) == (
        "/v1/kv/a/b", ScriptHandler(("/bin/notify", "x")),
    )  # fmt: skip
    assert second.request.query == (("tag", "blue"), ("dc", "dc2"))
    assert second.handler == ScriptHandler(("/bin/sh", "-c", "a $1"))
    assert third.handler == HttpHandler("http://127.0.0.1/", header=(("a", ("b",)),), timeout_s=5.0)
    assert config.warnings == ()
    assert not config.enable_script_checks
    assert not config.enable_local_script_checks


@pytest.mark.parametrize(("is_stale", "query"), [(True, (("stale", "true"),)), (False, ())])
def test_watch_can_allow_stale_reads(write: Write, is_stale: bool, query: object) -> None:
    watch = {"type": "key", "key": "a", "stale": is_stale, "args": ["x"]}
    config = load(write("1.json", {"watches": [watch]}))
    assert config.watches[0].request.query == query


@pytest.mark.parametrize(
    ("watch", "text"),
    [
        ({"type": "agent_service", "service_id": "a"}, "agent_service is not allowed in agent"),
        ({"type": "bogus", "args": ["x"]}, "watches[0]: Unsupported watch type: bogus"),
        ({"type": "key", "args": ["x"]}, "watches[0]: Must specify a single key to watch"),
        ({"type": "nodes", "key": "a", "args": ["x"]}, "watches[0]: Invalid parameters: [key]"),
        ({"type": "nodes"}, "watches[0]: args: must be a command to run"),
        ({"type": "nodes", "handler_type": "http"}, "must be set together"),
        ({"type": "nodes", "args": ["x"], "kye": "a"}, "invalid config key watches[0].kye"),
    ],
)
def test_invalid_watch_is_rejected(write: Write, watch: dict[str, object], text: str) -> None:
    assert text in load_error(write("1.json", {"watches": [watch]}))


def test_token_in_a_definition_is_ignored_with_a_warning(write: Write) -> None:
    config = load(
        write(
            "1.json",
            {
                "services": [
                    {"name": "a", "token": "", "check": {"ttl": "1s", "token": "secret"}},
                    {"name": "b", "token": "secret", "checks": [{"ttl": "1s", "token": "secret"}]},
                ],
                "check": {"name": "c", "ttl": "1s", "Token": "secret"},
            },
        )
    )
    assert [warning.partition(": ")[2] for warning in config.warnings] == [
        "services[0].check.token is ignored: definitions in files need no token",
        "services[1].token is ignored: definitions in files need no token",
        "services[1].checks.token is ignored: definitions in files need no token",
        "check.token is ignored: definitions in files need no token",
    ]
    assert "secret" not in "".join(config.warnings)


def test_last_definition_of_a_service_id_wins(write: Write) -> None:
    first = write("1.json", {"service": {"name": "web", "port": 80}})
    second = write("2.json", {"services": [{"name": "db"}, {"id": "web", "name": "web2"}]})
    config = load(first, second)
    assert [(s.id, s.name) for s in config.services] == [("web", "web2"), ("db", "db")]
    assert config.warnings == (
        'service id "web" is defined more than once; the last definition is used',
    )


def test_different_services_with_the_same_id_are_both_kept(write: Write) -> None:
    check = {"id": "health", "ttl": "9s"}
    first = write("1.json", {"service": {"name": "orders", "port": 1, "id": "app", "check": check}})
    copied = {"name": "invoices", "port": 2, "id": "app", "check": check}
    config = load(first, write("2.json", {"service": copied, "check": check | {"name": "disk"}}))
    assert {one.id: [check.id for check in one.checks] for one in config.services} == {
        "app": ["health"],
        "app:invoices": ["health:app:invoices"],
    }
    assert [check.id for check in config.checks] == ["health:node"]
    assert [warning.partition(" is ")[0] for warning in config.warnings] == [
        'service id "app"', 'check id "health"', 'check id "health"',
    ]  # fmt: skip


def test_services_load_from_an_incomplete_configuration(
    write: Write,
) -> None:
    path = write("web.json", {"service": {"name": "web"}})
    (source,) = read_files([path], None)
    assert [service.name for service in source.services] == ["web"]


def test_checks_are_defined_alone_and_with_their_service(write: Write) -> None:
    config = load(
        write("1.json", {
            "check": {"id": "disk", "name": "disk space", "ttl": "90s", "notes": "n"},
            "checks": [{"name": "mem", "tcp": "127.0.0.1:1", "interval": "10s"}],
        }),
        write("2.json", {
            "service": {"name": "web", "check": {"id": "w", "http": "http://x/", "interval": "5s"}},
            "services": [{"name": "db", "checks": [{"ttl": "5s"}, {"alias_service": "web"}]}],
        }),
    )  # fmt: skip
    assert [(check.id, check.name, check.type) for check in config.checks] == [
        ("disk", "disk space", "ttl"),
        ("mem", "mem", "tcp"),
    ]
    assert {
        service.name: [(check.id, check.type) for check in service.checks]
        for service in config.services
    } == {
        "web": [("w", "http")],
        "db": [("service:db:1", "ttl"), ("service:db:2", "alias")],
    }


def test_script_check_of_a_sidecar_needs_scripts_to_be_enabled(write: Write) -> None:
    sidecar = 'sidecar_service { check { args = ["/bin/true"]  interval = "10s" } }'
    file = write("1.hcl", f'service {{ name = "web"  connect {{ {sidecar} }} }}')
    assert '"service:web-sidecar-proxy": Scripts are disabled' in load_error(file)
    assert load(file, enable_local_script_checks="true").services


@pytest.mark.parametrize(("given", "token"), [('token = "own"', "own"), ("", "parent")])
def test_sidecar_has_its_own_token_or_else_that_of_its_service(
    write: Write, given: str, token: str
) -> None:
    connect = f"connect {{ sidecar_service {{ {given} }} }}"
    file = write("1.hcl", f'service {{ name = "web"  token = "parent"  {connect} }}')
    sidecar = sidecar_of(load(file).services[0], port=1)
    assert sidecar is not None
    assert sidecar.token == token


def test_checks_can_be_defined_in_hcl_blocks(write: Write) -> None:
    text = """
        check { id = "disk"  name = "disk"  ttl = "90s" }
        service {
          name = "web"
          check { args = ["/bin/true"]  interval = "10s"  failures_before_critical = 3 }
        }
    """
    file = write("1.hcl", text)
    # Consul's error text.
    assert load_error(file).startswith(
        'Failed to register check "service:web": Scripts are disabled on this agent; to enable'
    )
    config = load(file, enable_local_script_checks="true")
    ((check,),) = [service.checks for service in config.services]
    assert [one.id for one in config.checks] == ["disk"]
    assert (check.id, check.type, check.failures_before_critical) == ("service:web", "script", 3)


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ({"check": {"name": "x"}}, "check: Invalid check: TTL must be > 0 for TTL checks"),
        ({"checks": [{"name": "x", "ttl": "soon"}]},
         'checks[0].TTL: time: invalid duration "soon"'),
        ({"service": {"name": "x", "check": {"ttl": "5s", "bogus": 1}}},
         "invalid config key service.Check.bogus"),
        ({"check": {"name": "x", "docker_container_id": "y", "interval": "5s"}},
         "check: Invalid check: Args must be set for Docker checks"),
    ],
)  # fmt: skip
def test_invalid_check_error_names_its_location(
    write: Write, content: dict[str, object], text: str
) -> None:
    assert text in load_error(write("1.json", content))


def test_config_entries_load_and_unsupported_kinds_warn(write: Write) -> None:
    text = """
        config_entries {
          bootstrap = [
            { kind = "proxy-defaults" name = "global" config { protocol = "http" } },
            { kind = "service-intentions" name = "db" sources = [{ name = "*" action = "deny" }] },
            { kind = "service-router" name = "web" },
          ]
        }
    """
    config = load(write("entries.hcl", text))
    assert [(one.KIND, one.name) for one in config.entries] == [
        ("proxy-defaults", "global"),
        ("service-intentions", "db"),
    ]
    assert config.entries[0].stored_fields() == {"Config": {"protocol": "http"}}
    assert any("config_entries.bootstrap[2] is ignored" in one for one in config.warnings)


def test_unsupported_sidecar_is_rejected(write: Write) -> None:
    proxy = {"mode": "transparent"}
    service = {"name": "web", "connect": {"sidecar_service": {"proxy": proxy}}}
    text = load_error(write("web.json", {"service": service}))
    assert "service.connect.sidecar_service: Mode: transparent proxies are not supported" in text


@pytest.mark.parametrize(
    "text",
    [
        'sidecar_service { proxy { upstreams = [{ destination_name="a" local_bind_port=1 }] } }',
        'sidecar_service { proxy { upstreams { destination_name = "a" local_bind_port = 1 } } }',
        'SidecarService { Proxy { Upstreams { DestinationName = "a" LocalBindPort = 1 } } }',
    ],
)
def test_a_sidecar_may_have_one_upstream(write: Write, text: str) -> None:
    path = write("a.hcl", f'service {{ name = "web" connect {{ {text} }} }}')
    (service,) = load(path).services
    sidecar = sidecar_of(service, port=1)
    assert sidecar is not None
    assert isinstance(sidecar.record, MeshServiceRecord)
    assert '"DestinationName":"a"' in sidecar.record.proxy
