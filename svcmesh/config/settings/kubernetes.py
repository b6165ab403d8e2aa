"""Settings for publishing the Services of a Kubernetes cluster."""

from dataclasses import dataclass
from typing import Final

from svcmesh.config.setting import BOOL, DUR, NOT_NEGATIVE, STRINGS, S, setting

_SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class KubernetesConfig:
    """The `kubernetes` block, which publishes a cluster's Services. Specific to svcmesh."""

    cluster: str = setting("kubernetes.cluster", S, "",
        doc="Name of the Kubernetes cluster, a DNS label that is unique in the datacenter. If set, "
            "the agent [publishes the cluster's Services](../integrate/kubernetes.md). Agents "
            "with the same value back each other up.")
    server: str = setting("kubernetes.server", S, None,
        doc="The API server's `https://` URL. Default: from the environment variables "
            "`KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`, which every pod has.")
    token_file: str = setting("kubernetes.token_file", S, f"{_SERVICE_ACCOUNT}/token",
        doc="File with the bearer token for the API server. It is read for each connection.")
    ca_file: str = setting("kubernetes.ca_file", S, f"{_SERVICE_ACCOUNT}/ca.crt",
        doc="File with the CA certificates that verify the API server. It is read for each "
            "connection.")
    namespaces: tuple[str, ...] = setting("kubernetes.namespaces", STRINGS, (),
        doc="Namespaces whose Services are published without an annotation.")
    allow_namespaces: tuple[str, ...] = setting("kubernetes.allow_namespaces", STRINGS, (),
        doc="If not empty, Services in other namespaces are never published, whatever their "
            "annotations. It must include all of `kubernetes.namespaces`.")
    pod_addresses: bool = setting("kubernetes.pod_addresses", BOOL, False,
        doc="Publish the pods of NodePort and LoadBalancer Services, instead of their nodes and "
            "load balancers.")
    max_stale_s: float = setting("kubernetes.max_stale", DUR, 0.0, within=NOT_NEGATIVE,
        doc="After this long without contact with the API server, all instances become critical. "
            "0 means no limit.")
