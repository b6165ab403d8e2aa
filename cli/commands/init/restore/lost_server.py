"""Reads the keys and settings of a lost server, and decides which the new server keeps."""

from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from svcmesh.agent.enrollment.messages import Grant, ServerSecrets
from svcmesh.config.files import decode_file, format_of
from svcmesh.config.loading import merge
from svcmesh.config.sources import ConfigSource, read_leniently
from svcmesh.config.values import TypedValues, Value
from svcmesh.errors import ConfigError
from svcmesh.lib.disk.config_dir import is_leftover
from svcmesh.net.tls.cluster_ca import ClusterCa

from ....host_advice import MANAGEMENT_TOKEN_FILE
from ..host import STATE_FILE
from .errors import MANUAL, UnusableFileError
from .key_archive import SETTINGS_FILE, Files

KEPT: Final = (
    # How other hosts reach the server, and which answers they get.
    "ports.", "domain", "alt_domain", "dns_config.", "recursors", "translate_wan_addrs",
    "gossip_lan.", "gossip_wan.", "reconnect_timeout", "disable_coordinates",
    # What the servers store.
    "autopilot.", "connect.", "limits.", "session_ttl_min",
    # What they permit.
    "acl.default_policy", "acl.down_policy", "acl.enable_key_list_policy", "acl.enforce",
    "acl.restrict_envoy_config", "acl.token_ttl", "acl.tokens.default", "acl.tokens.dns",
    "default_intention_policy", "http_config.", "encrypt_verify_", "auto_encrypt.allow_tls",
    "verify_", "tls_", "tls.internal_rpc.verify_", "tls.internal_rpc.tls_", "tls.https.verify_",
    "tls.https.tls_", "tls.grpc.verify_", "tls.grpc.tls_",
)  # fmt: skip
"""The prefixes of the settings that describe the cluster, and not one host.

Join addresses must not be among them. A server that entered the WAN pool before it has its clients
would tell other datacenters that their services do not exist.
"""
_REPLACED: Final = ("node_name", "bind_addr", "acl.tokens.agent")
_REQUIRED: Final = ("acl.enabled", "encrypt", "ca_file", "ca_key_file")
_UNSUPPORTED: Final = (
    "ca_path",
    "tls.internal_rpc.ca_file",
    "tls.internal_rpc.ca_path",
    "consul.servers",
)
_BY_HAND: Final = f'Follow "Restore a server manually" in {MANUAL}'


class LostServer:
    """The configuration directory of a primary datacenter's server that `init` had set up."""

    def __init__(self, files: Files) -> None:
        """Read the directory as the agent would.

        Raises:
            SvcmeshError: A file is invalid, or the directory is not that of such a server.
        """
        self._files = files
        # A link, as to a service's definition, is reported like any other omitted file.
        regular = (path for path, content in files.items() if content is not None)
        loaded = sorted({SETTINGS_FILE, *filter(_is_loaded, regular)})
        self._sources = {path: _parse_untrusted(path, self._content(path)) for path in loaded}
        self.settings = TypedValues(
            merge(self._sources.values(), ConfigSource(), [], [], dev=False)
        )
        """All settings, including defaults."""
        self._given = {
            name: self.settings.all[name] for one in self._sources.values() for name in one.values
        }
        self.datacenter = self.settings.text("datacenter").lower()
        self._check_role()
        self._ca_file, self._ca_key_file = self._find("ca_file"), self._find("ca_key_file")
        self.ca = ClusterCa(self._content(self._ca_key_file), [self._content(self._ca_file)])
        secrets = ServerSecrets(self.ca.export_key(), self._key("encrypt_wan"), wan_addresses=())
        self.grant = Grant(self.datacenter, self.ca.trusted, self._key("encrypt"), server=secrets)

    @property
    def management_secret(self) -> str:
        """The content of `management.token`, which only the first server has, or ""."""
        return (self._files.get(Path(MANAGEMENT_TOKEN_FILE)) or b"").decode(errors="ignore").strip()

    def given_settings(self, prefixes: tuple[str, ...]) -> dict[str, Value]:
        """Return the settings in the files whose names start with one of `prefixes`."""
        return {name: value for name, value in self._given.items() if name.startswith(prefixes)}

    def omitted_settings(self, written: Mapping[str, Value]) -> list[str]:
        """Return the names of the settings that the new server lacks, or has another value for."""
        changed = {name for name, value in self._given.items() if written.get(name) != value}
        return sorted(changed - {*_REPLACED, *self.given_settings(KEPT)})

    def omitted_files(self) -> list[str]:
        """Describe the files and the definitions, such as services, that the new server lacks."""
        used = {self._ca_file, self._ca_key_file, Path(MANAGEMENT_TOKEN_FILE), Path(STATE_FILE)}
        unused = self._files.keys() - used - self._sources.keys()
        definitions = [
            f"the definitions in {path}"
            for path, source in self._sources.items()
            if source.services or source.checks or source.watches or source.entries
        ]
        # The Debian package installs the examples.
        own = (path for path in unused if not path.is_relative_to("examples"))
        return definitions + sorted(str(path) for path in own if not is_leftover(path.name))

    def _check_role(self) -> None:
        if not self.settings.boolean("server"):
            raise UnusableFileError("it is from a client agent. Expected the archive of a server")
        if self.settings.text("primary_datacenter").lower() not in ("", self.datacenter):
            raise UnusableFileError(
                f"it is from the secondary datacenter {self.datacenter}. "
                f'Follow "Rebuild a secondary datacenter" in {MANUAL}'
            )
        for name in _REQUIRED:
            if not self._given.get(name):
                raise UnusableFileError(f"it lacks {name}, which svcmesh init sets. {_BY_HAND}")
        for name in _UNSUPPORTED:
            if self._given.get(name):
                raise UnusableFileError(f"it sets {name}, which cannot be kept. {_BY_HAND}")

    def _find(self, setting: str) -> Path:
        """Return the file with the longest path that the setting's path ends with.

        The archive does not record where the directory was on the lost server.
        """
        path = Path(self.settings.text(setting))
        for directory in reversed(path.parents):
            if (relative := path.relative_to(directory)) in self._files:
                return relative
        raise UnusableFileError(f"it lacks the {setting} {path}. {_BY_HAND}")

    def _content(self, path: Path) -> bytes:
        if (content := self._files[path]) is None:
            raise UnusableFileError(f"its {path} is a link, and not a regular file. {_BY_HAND}")
        return content

    def _key(self, setting: str) -> bytes:
        try:
            return b64decode(self.settings.text(setting).strip(), validate=True)
        except ValueError:
            raise UnusableFileError(f"its {setting} is not a gossip key in base64") from None


def _is_loaded(path: Path) -> bool:
    return len(path.parts) == 1 and format_of(path) is not None and not is_leftover(path.name)


def _parse_untrusted(path: Path, content: bytes) -> ConfigSource:
    language = format_of(path)
    assert language is not None
    # The parser's errors can quote a secret.
    with suppress(ConfigError):
        document = decode_file(content, language, name=path.name)
        source, problems = read_leniently(document.content or {})
        if not problems:
            return source
    raise UnusableFileError(f"its {path} is invalid. Extract it, and run svcmesh validate on it")
