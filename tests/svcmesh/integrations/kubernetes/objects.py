"""Builds Kubernetes objects in the API's JSON format. The real API server accepts them too."""

from typing import Any

Json = dict[str, Any]

PREFIX = "consul.hashicorp.com/service-"


def service(
    own_name: str = "web",
    /,
    *,
    namespace: str = "shop",
    type: str = "ClusterIP",
    ports: list[Json] | None = None,
    ingress: list[Json] | None = None,
    spec: Json | None = None,
    **annotations: str | None,
) -> Json:
    """Return a Service. `name="db"` sets `service-name`, and `sync=None` omits `service-sync`."""
    given = {"sync": "true", **annotations}
    named = {PREFIX + key.replace("_", "-"): one for key, one in given.items() if one is not None}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": own_name, "namespace": namespace, "annotations": named},
        "spec": {
            "type": type,
            "ports": [{"name": "http", "port": 80}] if ports is None else ports,
            **(spec or {}),
        },
        "status": {"loadBalancer": {"ingress": ingress or []}},
    }


def pod(
    address: str, name: str = "", *, node: str = "", zone: str = "", **conditions: bool
) -> Json:
    """Return an endpoint. Its default name is `pod-` and the last number of its address."""
    return {
        "addresses": [address],
        "conditions": conditions,
        "targetRef": {"kind": "Pod", "name": name or f"pod-{address.rpartition('.')[2]}"},
        "nodeName": node or None,
        "zone": zone or None,
    }


def endpoint_slice(
    service: str,
    *endpoints: Json,
    namespace: str = "shop",
    part: str = "a",
    ports: dict[str, int | None] | None = None,
) -> Json:
    numbers = {"http": 8080} if ports is None else ports
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": f"{service}-{part}",
            "namespace": namespace,
            "labels": {"kubernetes.io/service-name": service},
        },
        "addressType": "IPv6" if endpoints and ":" in endpoints[0]["addresses"][0] else "IPv4",
        # The API server sends null for an empty list.
        "endpoints": list(endpoints) or None,
        "ports": [{"name": name, "port": port} for name, port in numbers.items()] or None,
    }


def node(name: str, *addresses: str, **topology: str) -> Json:
    labels = {f"topology.kubernetes.io/{key}": value for key, value in topology.items()}
    internal = [{"type": "InternalIP", "address": address} for address in addresses]
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "status": {"addresses": [{"type": "ExternalIP", "address": "192.0.2.9"}, *internal]},
    }
