"""The recorded `data_dir` of a Consul 1.8.7 client agent."""

import json
from pathlib import Path
from typing import Any

NODE_ID = "7f9cd9de-134f-32d6-f975-44c1ac1118dd"
KEYRING = '["pUqJrVyVRj5jsiYEkM/tFQYfWyJe4s3XkvAj7dKQ8rE="]'
TOKEN = "aaaaaaaa-0000-0000-0000-000000000003"

WORKER: dict[str, Any] = {
    "Token": TOKEN,
    "Service": {
        "ID": "worker-7", "Service": "worker", "Tags": ["blue"], "Address": "",
        "TaggedAddresses": {"lan": {"Address": "127.0.0.11", "Port": 5}}, "Meta": {"a": "b"},
        "Port": 81, "Weights": {"Passing": 3, "Warning": 1}, "EnableTagOverride": False,
        "Proxy": {"MeshGateway": {}, "Expose": {}}, "Connect": {},
        "CreateIndex": 0, "ModifyIndex": 0,
    },
    "Source": "remote",
}  # fmt: skip
SIDECAR: dict[str, Any] = {
    "Token": TOKEN,
    "Service": {
        "Kind": "connect-proxy", "ID": "side-sidecar-proxy", "Service": "side-sidecar-proxy",
        "Tags": None, "Address": "", "Meta": None, "Port": 21000,
        "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": False,
        "Proxy": {"DestinationServiceName": "side", "MeshGateway": {}, "Expose": {}},
        "Connect": {}, "CreateIndex": 0, "ModifyIndex": 0,
    },
    "Source": "remote",
    "LocallyRegisteredAsSidecar": True,
}  # fmt: skip

_NO_KIND: dict[str, Any] = {
    "CheckID": "", "Name": "", "Status": "", "Notes": "", "ScriptArgs": None, "HTTP": "",
    "Header": None, "Method": "", "Body": "", "TCP": "", "Interval": 0, "AliasNode": "",
    "AliasService": "", "DockerContainerID": "", "Shell": "", "GRPC": "", "GRPCUseTLS": False,
    "TLSSkipVerify": False, "Timeout": 0, "TTL": 0, "SuccessBeforePassing": 0,
    "FailuresBeforeCritical": 0, "ProxyHTTP": "", "ProxyGRPC": "",
    "DeregisterCriticalServiceAfter": 0, "OutputMaxSize": 0,
}  # fmt: skip


def check(check_id: str, service_id: str = "", **kind: object) -> dict[str, Any]:
    """Return a check as Consul saves it. Without `kind`, it is a maintenance check."""
    return {
        "Check": {
            "Node": "web-1", "CheckID": check_id, "Name": f"name of {check_id}",
            "Status": "critical", "Notes": "why", "Output": "", "ServiceID": service_id,
            "ServiceName": "", "ServiceTags": None, "Type": "", "Definition": {},
            "CreateIndex": 0, "ModifyIndex": 0,
        },
        "ChkType": _NO_KIND | kind if kind else None,
        "Token": TOKEN,
        "Source": "remote",
    }  # fmt: skip


CHECKS = (
    check("service:worker-7", "worker-7", TTL=600_000_000_000),
    check("web", "worker-7", HTTP="http://127.0.0.1:1/x", Header={"X": ["y"]}, Method="POST",
          Interval=2_000_000_000, Timeout=1_000_000_000,
          DeregisterCriticalServiceAfter=5_400_000_000_000),
    check("_service_maintenance:worker-7", "worker-7"),
    check("_node_maintenance"),
)  # fmt: skip
STATE = {"CheckID": "service:worker-7", "Output": "fine", "Status": "passing"}


def write_consul_dir(
    directory: Path,
    *,
    services: tuple[dict[str, Any], ...] = (WORKER,),
    checks: tuple[dict[str, Any], ...] = CHECKS,
    expires_utc: int = 4_000_000_000,
) -> Path:
    """Write a Consul data directory. Real file names are digests, which the reader ignores."""
    files: dict[str, object] = {
        "node-id": NODE_ID,
        "acl-tokens.json": {"default": TOKEN},
        "serf/local.keyring": KEYRING,
        "serf/local.snapshot": "alive: web-1 127.0.0.11:8301\n",
        "checks/state/1bd6": STATE | {"Expires": expires_utc},
        "services/half-written.tmp": "{",
    }
    files |= {f"services/{number:04x}": one for number, one in enumerate(services)}
    files |= {f"checks/{number:04x}": one for number, one in enumerate(checks)}
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
    return directory
