"""The translation of Consul's flags into settings."""

import shlex
from pathlib import Path

import pytest

from svcmesh.config.files import decode_hcl
from svcmesh.config.settings.agent import BY_FLAG
from svcmesh.config.sources import read_leniently
from svcmesh.config.values import Kind
from svcmesh.errors import ConfigError
from svcmesh.migration.host.command_line import parse_command_line, settings_hcl, without_secrets

AGENT = "/usr/bin/consul agent -config-dir /etc/consul.d/"
EXAMPLES = {
    Kind.STRING: '{{ GetInterfaceIP "eth0" }}',
    Kind.INTEGER: "53",
    Kind.BOOLEAN: "false",
    Kind.DURATION: "90s",
    Kind.STRINGS: "10.0.0.1",
    Kind.STRING_MAP: "rack:a:1",
}


def parse(line):
    return parse_command_line(shlex.split(line))


def test_flags_are_read_as_go_reads_them():
    parsed = parse(
        f"{AGENT} -ui --node a -node=b -disable-host-node-id -retry-join x -retry-join=y "
        "-node-meta=rack:1 -node-meta zone:2"
    )
    assert parsed.config_dir == Path("/etc/consul.d")
    assert parsed.settings == {
        "ui_config.enabled": True,
        "node_name": "b",
        "retry_join": ("x", "y"),
        "node_meta": {"rack": "1", "zone": "2"},
    }
    assert [note.split()[0] for note in parsed.notes] == ["-disable-host-node-id"]


def test_every_flag_has_the_same_value_as_its_line_of_hcl():
    flags = [f"-{flag}={EXAMPLES[setting.kind]}" for flag, setting in BY_FLAG.items()]
    settings = parse_command_line([*AGENT.split(), *flags]).settings
    assert len(settings) == len(BY_FLAG)
    text = "\n".join(settings_hcl(settings))
    source, problems = read_leniently(decode_hcl(text, name="flags").content)
    assert (source.values, problems) == (settings, [])


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f"{AGENT} -config-file=/etc/main.hcl", "-config-file"),
        (f"{AGENT} -hcl 'ui = true'", "-hcl"),
        (f"{AGENT} -config-format=json", "-config-format"),
        (f"{AGENT} -dev -ui", "-dev"),
        (f"{AGENT} -config-dir=/etc/more.d", "exactly one -config-dir"),
        ("consul agent -config-dir=consul.d", "absolute"),
        ("consul agent", "exactly one -config-dir"),
        ("/bin/sh /usr/local/bin/wrapper agent -config-dir=/etc/consul.d", "not `consul agent`"),
        (f"{AGENT} -ui true", "not a flag"),
        (f"{AGENT} -segment=a", "-segment"),
        (f"{AGENT} -of-a-later-version=1", "-of-a-later-version"),
    ],
)
def test_command_line_whose_settings_would_be_dropped_is_refused(line, reason):
    with pytest.raises(ConfigError, match=reason):
        parse(line)


def test_secrets_are_masked():
    settings = parse(
        f"{AGENT} -encrypt=KEY -retry-join=a '-retry-join=provider=x key=KEY'"
    ).settings
    assert without_secrets(settings) == {"encrypt": "***", "retry_join": ("a", "***")}
