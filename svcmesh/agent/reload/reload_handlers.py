"""Maps each reloadable setting to the function that applies it to a running agent."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from msgspec import Struct

from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.agent.integrations import Integration
from svcmesh.agent.membership.joining import Joining
from svcmesh.agent.reload.reloading import Apply, applied_with_files, read_at_use
from svcmesh.agent.rpc.rpc import AgentRpc
from svcmesh.agent.rpc.server_certificate import ServerCertificate
from svcmesh.agent.settings import node_record
from svcmesh.agent.startup import apply_budgets
from svcmesh.agent.watches.watches import Watches
from svcmesh.api.components import AgentComponents
from svcmesh.config import AgentConfig
from svcmesh.config.reloading import Reload
from svcmesh.config.setting import settings_of
from svcmesh.config.settings.agent import SETTINGS
from svcmesh.config.settings.listeners import LimitsConfig
from svcmesh.config.settings.tls import TlsConfig
from svcmesh.dns.server import DnsRuntime

DNS_SETTINGS: Final = (
    "recursors",
    *(setting.path for setting in SETTINGS if setting.path.startswith("dns_config.")),
)
"""Settings that reconfigure the DNS server and the integrations."""

BUDGETS: Final = ("limits.catalog_max_host_size", "limits.catalog_max_external_size")

TLS_SETTINGS: Final = tuple(
    setting.path
    for group in (TlsConfig, LimitsConfig)
    for setting in settings_of(group)
    if setting.reloadable and setting.path not in BUDGETS
)
"""Settings that are applied together with the certificate files."""

ACL_TOKENS: Final = tuple(f"acl.tokens.{kind}" for kind in TokenKind)
"""Settings that replace the agent's own tokens."""

RETRY_JOIN: Final = (
    *("retry_join", "retry_interval", "retry_max"),
    *("retry_join_wan", "retry_interval_wan", "retry_max_wan"),
)
"""Settings whose change restarts the join attempts."""

READ_AT_USE: Final = (
    *("default_query_time", "max_query_time", "discovery_max_stale"),
    *("limits.rpc_rate", "limits.rpc_max_burst"),
    *("limits.kv_max_value_size", "limits.txn_max_req_len", "limits.http_max_request_body_size"),
    *("limits.http_max_conns_per_client",),
    *("leave_on_terminate", "leave_on_shutdown", "skip_leave_on_interrupt", "restart_wait"),
    *("disable_lookup_stats", "ui_config.dashboard_url_templates"),
)
"""Settings that are looked up whenever they are needed."""


class ReloadHandlers(Struct, frozen=True):
    """The agent components that a configuration reload updates."""

    agent: AgentComponents
    joining: Joining
    tokens: AgentTokenStore
    watches: Watches
    calls: AgentRpc
    certificate: ServerCertificate
    dns: DnsRuntime
    integrations: Sequence[Integration]

    def by_setting(self) -> Mapping[str, Apply]:
        """Return the function to call for each reloadable setting, by path."""
        return {
            "node_meta": lambda new: self.agent.catalog.put_own(node_record(new)),
            **dict.fromkeys(BUDGETS, lambda new: apply_budgets(self.agent.catalog, new)),
            **dict.fromkeys(RETRY_JOIN, self.joining.retry_join),
            **dict.fromkeys(ACL_TOKENS, lambda new: self.tokens.reconfigure(new.acl)),
            "log_level": lambda new: self.agent.logs.set_own_level(new.log_level),
            **dict.fromkeys(DNS_SETTINGS, self._reconfigure_dns),
            "session_ttl_min": self.agent.lan.advertise_session_ttl_min,
            "acl.enforce": self._apply_acl_enforcement,
            "discard_check_output": self._apply_output_discarding,
            **dict.fromkeys(READ_AT_USE, read_at_use),
            **dict.fromkeys(TLS_SETTINGS, applied_with_files),
        }

    def _apply_acl_enforcement(self, config: AgentConfig) -> None:
        self.agent.lan.advertise_acl_enforcement(config)
        if (server := self.agent.store.server) is not None:
            server.set_acl_enforcement(is_enforced=config.acl.enforce)

    def _apply_output_discarding(self, config: AgentConfig) -> None:
        self.agent.local.running.table.discards_output = config.discard_check_output

    def _reconfigure_dns(self, config: AgentConfig) -> None:
        self.dns.reconfigure(config)
        for integration in self.integrations:
            integration.reconfigure(config)

    async def apply_files(self, reload: Reload) -> Reload:
        """Apply certificates, services, checks and watches, which can change without any setting.

        Return `reload` with the new certificates, and the kept or restored services and checks.

        Raises:
            ConfigError: The new files cannot be applied.
        """
        config, running = reload.config, self.agent.local.running
        ca = await self.certificate.prepare(config)
        certificates = await self.calls.prepare(config)
        absent_services = {service.id for service in config.services} - running.configured_services
        absent_checks = running.expected_checks.keys() - running.configured_checks
        await self.agent.local.reconfigure(config.services, config.checks)
        self.watches.run(config)
        self.dns.clear_recursor_cache()
        self.certificate.ca = ca
        services = reload.services.restoring(absent_services)
        checks = reload.checks.restoring(absent_checks & running.configured_checks)
        return replace(
            reload,
            services=services.keeping(running.services.keys() - running.configured_services),
            checks=checks.keeping(set(running.table) - running.configured_checks),
            files=tuple(self.calls.apply_tls(config, certificates)),
        )
