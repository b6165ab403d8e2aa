"""`docs/configuration.md`, written from the declarations: `python -m svcmesh.config.reference`.

A test compares the file with what this module writes.
"""

import fnmatch
import sys
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from svcmesh.config.join_sources import COMMANDS, Arguments
from svcmesh.config.setting import Setting
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.config.sources import DEFINITIONS
from svcmesh.config.unsupported import FOREIGN
from svcmesh.services.definitions.check_parsing import NOT_BUILT as CHECK_FEATURES
from svcmesh.services.definitions.services import NOT_BUILT as SERVICE_FEATURES

_OPENING: Final = """\
# Configuration

<!-- Written by `make docs` from svcmesh/config/; edit the declarations there. -->

The agent reads Consul's configuration: files and folders given by `-config-file` and `-config-dir`
(`.json` and `.hcl`; those of a folder in alphabetical order, without what editors and package
managers leave there), flags, and fragments given by `-hcl`. Later ones win, flags win over files,
`-hcl` over flags; lists add up, those of flags first. Keys are matched without regard to letter
case. An unknown key is an error that names the key.

Whole files of a server and a client are in [examples/production](../examples/production).
`svcmesh validate FILE_OR_FOLDER...` says whether an agent would take them. `svcmesh reload` and
SIGHUP read them again and apply the settings marked *reload*; the others keep their value until a
restart.

Types in files are strict: durations are texts such as `"30s"`, `"1h30m"` or `"100ms"`, numbers
are numbers. In settings that take addresses, a template such as `{{ GetInterfaceIP "eth0" }}` or
`{{ GetPrivateIP }}` stands for the host's.

Services are defined by `service` and `services`; see
[operating.md](operating.md#register-services).

Flags without a setting: `-dev` (a server on loopback that keeps everything in memory),
`-config-file`, `-config-dir`, `-config-format` (`json` or `hcl`: the language of all files,
whatever their names) and `-hcl`.
"""

_SUBJECTS: Final[Mapping[str, str]] = {
    "The agent": (
        "node_name node_id node_meta datacenter server bootstrap bootstrap_expect data_dir "
        "pid_file auto_reload_config"
    ),
    "Joining and leaving": (
        "start_join* retry_* rejoin_after_leave leave_on_terminate skip_leave_on_interrupt "
        "restart_wait reconnect_timeout*"
    ),
    "Addresses and ports": (
        "bind_addr advertise_addr* serf_* client_addr addresses.* ports.* unix_sockets.* "
        "tagged_addresses translate_wan_addrs"
    ),
    "HTTP API and web page": (
        "http_config.* ui_config.* default_query_time max_query_time discovery_max_stale"
    ),
    "DNS": "domain alt_domain recursors dns_config.*",
    "Health checks": "enable_*script_checks check_* discard_check_output",
    "Containers": "docker.*",
    "Keys, sessions and locks": "session_ttl_min autopilot.*",
    "Encryption": (
        "encrypt* disable_keyring_file cert_file key_file ca_file ca_path verify_* tls_* tls.*"
    ),
    "Access control": "acl.* primary_datacenter",
    "Service mesh": "connect.* default_intention_policy",
    "Over from Consul": "consul.*",
    "Limits": "limits.*",
    "Log": "log_* enable_syslog syslog_facility",
    "Timing of gossip": "gossip_lan.* gossip_wan.* disable_coordinates",
}
"""Titles and what stands below them, by patterns of paths; the first that fits a setting counts."""

_CLOUDS: Final = """\
## Joining in a cloud

In place of an address, `retry_join` and its like take

- `exec=PROGRAM ARGUMENTS...`: what it prints are addresses, with spaces or line ends between them;
- `provider=k8s`, in a pod: the running pods of a `namespace` (by default `default`), chosen by
  `label_selector` and `field_selector`; with `host_network=true` at their hosts' addresses. The
  pod's service account must be allowed to list pods.

Other clouds are asked by their own tools, which the agent's host must have and may use. A setting
with Consul's `provider=...` for one of these is refused with such a line, filled in:

| cloud | `retry_join` |
| --- | --- |
"""

_CONSULS: Final = """\
## Consul's settings: taken, ignored, refused

An *ignored* one is a warning in the log, and the agent starts. One is *refused* where the agent
would do something else than its configuration says; empty, or turned off, it is a warning too.

| setting | here | why, and what to do |
| --- | --- | --- |
"""


def reference() -> str:
    """The whole text."""
    clouds = "".join(f"| {name} | `exec={_in_table(line)}` |\n" for name, line in _cloud_lines())
    return "\n".join(
        [_OPENING, "".join(_index()), *_sections(), _CLOUDS + clouds, _CONSULS + "".join(_rows())]
    )


def _cloud_lines() -> Iterator[tuple[str, str]]:
    for name, command in COMMANDS.items():
        yield name, command.format_map(Arguments())


def _in_table(text: str) -> str:
    return text.replace("|", "\\|")


def _rows() -> Iterator[str]:
    """What becomes of each setting, those with one reason together."""
    yield f"| all above, {_names(DEFINITIONS)} | taken | |\n"
    for word, is_refused in (("ignored", False), ("**refused**", True)):
        reasons: dict[str, list[str]] = {}
        for key in FOREIGN:
            if bool(key.instead) is is_refused:
                reason = f"{key.about}: {key.instead}" if is_refused else key.about
                reasons.setdefault(reason, []).append(key.path)
        for reason, paths in reasons.items():
            yield f"| {_names(paths)} | {word} | {reason} |\n"
    for what, features in (("service", SERVICE_FEATURES), ("check", CHECK_FEATURES)):
        for feature, keys in features.items():
            paths = [f"{what}.{key}" for key in keys if key != "Connect"]
            yield f"| {_names(paths)} | **refused** | {feature} are not built yet: take it out |\n"


def _names(paths: Iterable[str]) -> str:
    return ", ".join(f"`{path}`" for path in paths)


def _by_subject() -> dict[str, list[Setting]]:
    """All settings in the order in which somebody looks for them."""
    left = {one.path: one for one in SETTINGS}
    found = {}
    for title, patterns in _SUBJECTS.items():
        paths = [path for one in patterns.split() for path in fnmatch.filter(left, one)]
        found[title] = [left.pop(path) for path in dict.fromkeys(paths)]
    assert not left, f"of no subject in {__name__}: {', '.join(left)}"
    return found


def _index() -> Iterator[str]:
    """Where to look: a row for each subject, with each object of its settings once."""
    yield "| subject | settings |\n| --- | --- |\n"
    for title, settings in _by_subject().items():
        names = dict.fromkeys(
            f"{first}.*" if rest else first
            for first, _, rest in (one.path.partition(".") for one in settings)
        )
        yield f"| [{title}](#{_anchor(title)}) | {_names(names)} |\n"


def _anchor(title: str) -> str:
    return title.lower().replace(",", "").replace(" ", "-")


def _sections() -> Iterator[str]:
    for title, settings in _by_subject().items():
        yield f"## {title}\n"
        yield from map(_entry, settings)


def _entry(setting: Setting) -> str:
    facts = [str(setting.kind)]
    if setting.default_text:
        facts.append(f"default `{setting.default_text}`")
    if setting.within and (text := setting.within.text(setting.kind)):
        facts.append(text)
    if setting.choices:
        facts.append(f"one of {', '.join(f'`{one}`' for one in setting.choices)}")
    if setting.flag:
        facts.append(f"flag `-{setting.flag}`")
    facts += [f"also `{alias}`" for alias in setting.aliases]
    if setting.reloadable:
        facts.append("*reload*")
    return f"**`{setting.path}`**: {'; '.join(facts)}. {setting.doc}\n"


if __name__ == "__main__":
    sys.stdout.write(reference())
