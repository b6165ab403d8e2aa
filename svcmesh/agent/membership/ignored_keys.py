"""Reports configured gossip keys that a pool ignores, because its keyring file takes precedence."""

import logging
from collections.abc import Callable, Collection

from svcmesh.cluster.common.peers import LAN_FILES, WAN_FILES
from svcmesh.config import AgentConfig

logger = logging.getLogger("agent")


class IgnoredKeys:
    """The keys that were ignored at startup, until a reload or a keyring operation resolves that.

    A key that a rotation removes later is not reported: its setting may be updated on disk already.
    """

    def __init__(
        self, config: Callable[[], AgentConfig], installed_keys: Callable[[str], Collection[bytes]]
    ) -> None:
        """Log the ignored keys. `installed_keys` returns the keyring that a setting initializes."""
        self._config, self._installed_keys = config, installed_keys
        self._at_start = self._find()
        for pool, text in self._at_start.items():
            logger.warning("%s: %s", pool, text)

    def warnings(self) -> dict[str, str]:
        return {pool: text for pool, text in self._find().items() if pool in self._at_start}

    def _find(self) -> dict[str, str]:
        config, found = self._config(), dict[str, str]()
        lan, wan = self._installed_keys("encrypt"), self._installed_keys("encrypt_wan")
        if _is_ignored(config.encrypt, lan):
            found["LAN gossip key"] = _describe("encrypt", LAN_FILES.keyring, "encrypt")
        if _is_ignored(config.encrypt_wan or config.encrypt, wan):
            setting = "encrypt_wan" if config.encrypt_wan else "encrypt"
            to_update = "encrypt_wan" if set(lan).isdisjoint(wan) else setting
            found["WAN gossip key"] = _describe(setting, WAN_FILES.keyring, to_update)
        return found


def _is_ignored(key: bytes | None, installed: Collection[bytes]) -> bool:
    return key is not None and bool(installed) and key not in installed


def _describe(setting: str, file: str, to_update: str) -> str:
    return (
        f"{setting} is ignored, because the keyring in the data_dir takes precedence and lacks "
        f"this key. After a key rotation, keep the keyring, and set {to_update} to the new key. "
        f"Only if the cluster uses the setting's key, move {file}* away and restart the agent"
    )
