"""`svcmesh connect`: manages the service mesh CA, sidecars and leaf certificates."""

import os
from pathlib import Path
from typing import Final

from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.json_text import parse_json
from svcmesh.net.api_connection import ApiConnection, PrefixedEnvironment

from ...arguments import Arguments
from ...client import ACCESS, READER, Client, Json, NotFoundError, failing
from ...errors import ApiError, CommandError
from ...flags import flag, reject_empty_arguments
from ...groups import Lazy, LazyGroup, refuse_on_windows
from ...inputs import read_file
from ...output import echo
from ...tables import print_json

PATH: Final = "/v1/connect/ca/configuration"
PROXY_KIND: Final = "connect-proxy"
PROXY_DEFAULTS_TIMEOUT_S: Final = 2.0
"""How long a starting sidecar waits for the `proxy-defaults` config entry."""

GATEWAY_FLAGS: Final = (
    "mesh-gateway", "register", "service", "wan-address", "bind-address",
    "expose-servers", "deregister-after-critical",
)  # fmt: skip
UNSUPPORTED_ENVOY_FLAGS: Final = {
    **dict.fromkeys(GATEWAY_FLAGS, "svcmesh has no gateways"),
    "node-name": "a sidecar must be registered with the agent that it connects to",
    **dict.fromkeys(
        ("prometheus-ca-file", "prometheus-ca-path", "prometheus-cert-file", "prometheus-key-file"),
        "Envoy serves its metrics without TLS",
    ),
}

ca: Final = LazyGroup("ca", purpose="Manage the service mesh certificate authority (CA).")

connect: Final = LazyGroup(
    "connect",
    {"ca": Lazy(".connect.command", "ca", "Manage the certificate authority (CA)")},
    purpose="Manage the service mesh.",
    unsupported={
        "expose": "svcmesh has no ingress gateways",
        "mcp-gateway": "svcmesh has no gateways",
        "proxy": "svcmesh has no built-in proxy; use `svcmesh connect envoy`",
        "redirect-traffic": "svcmesh has no transparent proxies; declare upstreams instead",
    },
)


@connect.subcommand(
    "Run Envoy as the sidecar of a service",
    arguments=Arguments("[-- ENVOY_ARGUMENT...]", child_at=0),
    unsupported=UNSUPPORTED_ENVOY_FLAGS,
)
def envoy(
    args: tuple[str, ...],
    access: ApiConnection = ACCESS,
    sidecar_for: str | None = flag(
        "ID of the service whose sidecar to run. Default: CONNECT_SIDECAR_FOR.", "id"
    ),
    proxy_id: str | None = flag(
        "ID of the proxy, instead of -sidecar-for. Default: CONNECT_PROXY_ID.", "id"
    ),
    admin_bind: str | None = flag(
        "Address of Envoy's admin interface, which has no authentication.",
        "host:port",
        default="127.0.0.1:19000",
    ),
    address: str | None = flag(
        "Address at which Envoy serves /ready, for health checks from other hosts.", "host:port"
    ),
    grpc_addr: str | None = flag(
        "The agent's gRPC address; https:// forces TLS. Default: CONSUL_GRPC_ADDR, or the address "
        "the agent reports.",
        "host:port",
    ),
    grpc_ca_file: str | None = flag(
        "CA file that verifies ports.grpc_tls. Default: CONSUL_GRPC_CACERT, or -ca-file.",
        "path",
    ),
    grpc_ca_path: str | None = flag(
        "CA directory, instead of -grpc-ca-file. Default: CONSUL_GRPC_CAPATH, or -ca-path.",
        "path",
    ),
    envoy_binary: str | None = flag(
        "Path to the Envoy binary. Default: envoy, from the PATH.", "path"
    ),
    bootstrap: bool = flag("Print the bootstrap configuration and exit."),
    admin_access_log_path: str | None = flag("Log requests to -admin-bind to this file.", "path"),
    no_central_config: bool = flag("Ignore the envoy_* settings of proxy-defaults."),
    prometheus_scrape_path: str | None = flag(
        "The path that envoy_prometheus_bind_addr serves.", "path", default="/metrics"
    ),
    prometheus_backend_port: int | None = flag(
        "Serve that path from /stats/prometheus on this loopback port instead of from Envoy.",
        "port",
    ),
    envoy_ready_bind_address: str | None = flag("The host of -address, given separately.", "host"),
    envoy_ready_bind_port: int | None = flag("The port of -address, given separately.", "port"),
    envoy_version: str | None = flag("Warn if this version of Envoy is untested.", "version"),
    ignore_envoy_compatibility: bool = flag("Do not warn about -envoy-version."),
    enable_config_gen_logging: bool = flag("Ignored. Use -bootstrap to see the configuration."),
    omit_deprecated_tags: bool = flag("Ignored. Deprecated metric tags are always omitted."),
    gateway: str | None = flag("Not supported: svcmesh has no gateways."),
) -> None:
    """Run Envoy as the sidecar proxy of a service, configured by the agent.

    The agent updates Envoy's configuration while it runs. When an intention denies a connection,
    existing connections are also closed within seconds.

    Arguments after `--` are passed to Envoy, for example `-- -l debug`.
    """
    from .envoy import bootstrap_of, envoy_address, static_listener
    from .envoy_process import check_version, run_envoy
    from .envoy_settings import EnvoySettings
    from .grpc_tls import agent_endpoint, transport_socket

    if not bootstrap:
        refuse_on_windows("svcmesh connect envoy without -bootstrap")
    if gateway:
        raise CommandError("-gateway is not supported: svcmesh has no gateways")
    if enable_config_gen_logging:
        echo("Note: -enable-config-gen-logging is ignored: there are no steps to log", err=True)
    if envoy_version and not ignore_envoy_compatibility:
        check_version(envoy_version)
    if envoy_ready_bind_address or envoy_ready_bind_port:
        if address or not (envoy_ready_bind_address and envoy_ready_bind_port):
            raise CommandError(
                "-envoy-ready-bind-address and -envoy-ready-bind-port require each other, "
                "and cannot be combined with -address"
            )
        address = join_host_port(envoy_ready_bind_address, envoy_ready_bind_port)
    client = Client(access)
    if not (sidecar_for or proxy_id):
        sidecar_for, proxy_id = os.getenv("CONNECT_SIDECAR_FOR"), os.getenv("CONNECT_PROXY_ID")
    proxy = _find_proxy(client, sidecar_for or "", proxy_id or "")
    environment = PrefixedEnvironment(os.environ)
    grpc_ca = (grpc_ca_file or "", grpc_ca_path or "")
    if not any(grpc_ca):
        grpc_ca = (environment.text("GRPC_CACERT"), environment.text("GRPC_CAPATH"))
    with failing("Error looking up the agent's gRPC port"):
        agent_address, is_tls = agent_endpoint(
            client,
            proxy["Proxy"]["DestinationServiceName"],
            grpc_addr or environment.text("GRPC_ADDR"),
            has_ca=any(grpc_ca),
        )
    trusted = grpc_ca if any(grpc_ca) else (access.tls.ca_file, access.tls.ca_path)
    defaults = {} if no_central_config else _proxy_defaults(client)
    settings = EnvoySettings(defaults | (proxy["Proxy"].get("Config") or {}), os.environ)
    listeners = settings.metrics_listeners(
        prometheus_scrape_path or "/metrics",
        has_backend=bool(prometheus_backend_port),
        # With -bootstrap, Envoy may start later or in another network namespace.
        skips_busy_ports=not bootstrap,
    )
    if address:
        ready = static_listener("ready", envoy_address(address, "-address"), {"/ready": "/ready"})
        listeners.insert(0, ready)
    config = bootstrap_of(
        proxy,
        agent=agent_address,
        agent_tls=transport_socket(*trusted) if is_tls else None,
        admin=admin_bind or "",
        token=access.token or "",
        listeners=listeners,
        admin_log=admin_access_log_path or "",
        metrics_backend_port=prometheus_backend_port or 0,
    )
    settings.apply_to(config)
    if bootstrap:
        print_json(config)
    else:
        run_envoy(envoy_binary or "envoy", config, args)


@connect.subcommand(
    "Write and renew a service's certificate files",
    arguments=Arguments("[-- COMMAND...]", child_at=0),
)
def cert(
    args: tuple[str, ...],
    client: Client = READER,
    service: str | None = flag("Name of the service.", "name", required=True),
    dir: str | None = flag("Directory to write the files to.", "directory", required=True),
    once: bool = flag("Write the files once and exit."),
) -> None:
    """Write leaf.pem, key.pem and roots.pem for a service, and update them when they change.

    This is for applications that terminate TLS themselves. COMMAND runs after each change, so that
    the application can reload the files. The application must authorize its callers: every service
    in the mesh has a valid certificate.

    A renewal keeps the owner, group and permissions of each file. A failed COMMAND is retried.
    Without -once, it is killed after ten minutes, because renewals wait for it.
    """
    from .cert import sync_certificate_files

    reject_empty_arguments(args[:1], "COMMAND")
    sync_certificate_files(client, service or "", Path(dir or ""), args, is_once=once)


def _find_proxy(client: Client, service_id: str, proxy_id: str) -> Json:
    """Return the sidecar registration with the ID `proxy_id`, or else the one for `service_id`.

    Raises:
        CommandError: No sidecar matches, or several do.
    """
    with failing("Error looking up the sidecar"):
        services = client.get("/v1/agent/services")
    if proxy_id:
        if proxy_id not in services:
            raise CommandError(f"==> No proxy registered with the ID {proxy_id}")
        if services[proxy_id].get("Kind") != PROXY_KIND:
            raise CommandError(f"{proxy_id}: service is not a Connect proxy or gateway")
        return services[proxy_id]
    if not service_id:
        raise CommandError("One of -sidecar-for or -proxy-id is required")
    found = [
        service
        for service in services.values()
        if service.get("Kind") == PROXY_KIND
        and service["Proxy"].get("DestinationServiceID", "").lower() == service_id.lower()
    ]
    if not found:
        raise CommandError(f"==> No sidecar proxy registered for {service_id}")
    if len(found) > 1:
        ids = ", ".join(sorted(proxy["ID"] for proxy in found))
        raise CommandError(f"{service_id} has several sidecars: select one with -proxy-id: {ids}")
    return found[0]


def _proxy_defaults(client: Client) -> Json:
    """Return the `Config` field of the `proxy-defaults` config entry, or {} if unavailable.

    A failed request only prints a warning, because a sidecar must start even if no server responds.
    """
    try:
        entry = client.read(
            "/v1/config/proxy-defaults/global", timeout_s=PROXY_DEFAULTS_TIMEOUT_S
        ).value
    except NotFoundError:
        return {}
    except ApiError as error:
        echo(f"Warning: starting without the envoy_* settings of proxy-defaults: {error}", err=True)
        return {}
    return entry.get("Config") or {}  # Consul servers return null.


@ca.subcommand("Show the CA configuration")
def get_config(client: Client = READER) -> None:
    """Show the CA configuration, with the defaults of omitted lifetimes.

    The private key is never included.
    """
    from svcmesh.mesh.records import SETTINGS

    with failing("Error querying CA configuration"):
        ca_config = client.get(PATH)
    # The API returns the configuration as it was written, because Terraform compares the two.
    written = ca_config.get("Config") or {}
    if ca_config.get("Provider") == "consul":
        names = {name.lower() for name in written}
        defaults = {name: value for name, value in SETTINGS.items() if name.lower() not in names}
        ca_config["Config"] = dict(sorted((written | defaults).items()))
    print_json(ca_config)


@ca.subcommand("Update the CA configuration or rotate the root")
def set_config(
    client: Client = READER,
    config_file: str | None = flag("JSON file in the format that get-config prints."),
    distrust_old: bool = flag("Rotate the root and immediately stop trusting previous roots."),
    force_without_cross_signing: bool = flag("Ignored. The built-in CA can always cross-sign."),
) -> None:
    """Update the CA configuration, or rotate the root certificate, for all datacenters.

    To rotate the root, set `PrivateKey` in `Config`, and optionally `RootCert` to use your own
    certificate. The previous root stays trusted until its last leaf certificate expires.

    If a CA key is compromised, pass `-distrust-old` to stop trusting previous roots immediately. A
    new root is generated unless the file provides one. New connections fail until both sides have
    new certificates. Open connections stay open until you restart the sidecars.
    """
    if config_file is None and not distrust_old:
        raise CommandError("One of -config-file or -distrust-old is required")
    try:
        body = parse_json(read_file(config_file)) if config_file is not None else {}
    except ValueError as error:
        raise CommandError(f"Error decoding CA configuration: {error}") from None
    if distrust_old and isinstance(body, dict):
        body["DistrustOld"] = True
    with failing("Error setting CA configuration"):
        client.send("PUT", PATH, body=body)
    echo("Configuration updated!")
