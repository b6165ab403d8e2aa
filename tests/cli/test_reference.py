from pathlib import Path

from cli.reference import reference

PAGE = Path(__file__).parents[2] / "docs/reference/cli.md"


def test_cli_page_is_up_to_date() -> None:
    assert PAGE.read_text() == reference(), "run `make docs`"


def test_nested_command_has_a_section_with_its_flags() -> None:
    section = reference().partition("\n### acl token create\n")[2].partition("\n#")[0]
    assert "| `-policy-name=" in section
    assert "[`-meta`](#output-flags)" in section
    assert "client flags" not in section


def test_update_command_describes_only_the_flags_that_differ_from_create() -> None:
    section = reference().partition("\n### acl policy update\n")[2].partition("\n#")[0]
    assert "| `-name=" in section
    assert "| `-rules=" not in section
    assert "[`-rules`](#acl-policy-create)" in section


def test_command_names_the_client_flags_that_it_lacks() -> None:
    section = reference().partition("\n## join\n")[2].partition("\n#")[0]
    assert "(#client-flags) `-datacenter`, `-namespace`, `-stale`." in section


def test_client_flags_are_described_once() -> None:
    assert reference().count("| `-http-addr=") == 1


def test_only_commands_with_arguments_have_a_usage_line() -> None:
    assert "Usage: `svcmesh acl bootstrap [options] [FILE]`" in reference()
    assert "Usage: `svcmesh acl token create" not in reference()


def test_flags_of_the_agent_link_to_their_settings() -> None:
    assert "[`-dns-port`](configuration.md#ports.dns)" in reference()
