"""A Kubernetes cluster of one node, whose pod addresses and cluster IPs the tests can reach."""

import json
import resource
from contextlib import ExitStack, contextmanager
from textwrap import dedent

from tests.containers.sandbox import HOST_IP, run
from tests.interop.processes import wait_until

SERVICE_RANGE = "10.96.0.0/16"
KUBELET_SYSCTLS = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}
"""Machine-wide values that the kubelet insists on. It gets private files that contain them."""


class Node:
    def __init__(self, sandbox):
        self._sandbox, self._programs = sandbox, sandbox.tools / "kubernetes/bin"
        self._files = sandbox.shared / "kubernetes"
        self._kubeconfig = f"--kubeconfig={self._files}/kubeconfig"
        self._daemons = ExitStack()

    def __call__(self, *args, **options):
        """Run kubectl as the administrator, and return its output."""
        cache = f"--cache-dir={self._files}/cache"
        return run(self._programs / "kubectl", self._kubeconfig, cache, *args, **options)

    @contextmanager
    def running(self, images):
        """Run the cluster with the images in the archive `images`, and two persistent volumes."""
        (self._files / "cni").mkdir(parents=True)
        run("ip", "route", "add", SERVICE_RANGE, "dev", "eth0")
        with self._daemons:
            self._start_control_plane()
            self._start_runtime(images)
            self._start_kubelet()
            for name in ("volume0", "volume1"):
                self._create_volume(name)
            yield self

    def _start(self, name, *flags):
        program = name if name == "containerd" else self._programs / name
        self._daemons.enter_context(
            self._sandbox.daemon(name, *self._sandbox.enter, program, *flags)
        )

    def _write(self, name, text):
        (self._files / name).write_text(dedent(text))
        return self._files / name

    def _wait_for(self, text, *args):
        wait_until(lambda: text in self(*args, check=False).split()[:2], what=str(args), every_s=1)

    def _start_control_plane(self):
        key, certificate = self._files / "key", self._files / "certificate"
        request = (
            f"req -x509 -newkey rsa:2048 -nodes -keyout {key} -out {certificate} -subj /CN=api"
        )
        run("openssl", *request.split(), "-addext", f"subjectAltName=IP:{HOST_IP},IP:10.96.0.1")
        kubeconfig = f"""
            apiVersion: v1
            kind: Config
            current-context: test
            contexts: [{{name: test, context: {{cluster: test, user: test}}}}]
            users: [{{name: test, user: {{token: admin}}}}]
            clusters:
              - name: test
                cluster: {{server: "https://{HOST_IP}:6443", certificate-authority: {certificate}}}
        """
        self._write("kubeconfig", kubeconfig)
        self._start("etcd", "--data-dir=/run/etcd")
        self._start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={HOST_IP}",
            f"--service-cluster-ip-range={SERVICE_RANGE}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={self._write('tokens', 'admin,admin,admin,system:masters')}",
            "--authorization-mode=RBAC",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--kubelet-preferred-address-types=InternalIP",
        )
        self._wait_for("ok", "get", "--raw=/readyz")
        common = (self._kubeconfig, "--leader-elect=false", "--secure-port=0")
        self._start("kube-scheduler", *common)
        self._start(
            "kube-controller-manager",
            *common,
            f"--root-ca-file={certificate}",
            f"--service-account-private-key-file={key}",
        )

    def _start_runtime(self, images):
        ipam = {"type": "host-local", "subnet": "10.244.0.0/24"}
        bridge = {"type": "bridge", "bridge": "cni0", "isDefaultGateway": True, "ipam": ipam}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        self._write("cni/pods.conflist", json.dumps(network))
        socket = self._files / "cri.sock"
        config = f"""
            version = 2
            root = "/data/containerd"
            state = "/run/kubernetes-containerd"
            grpc.address = "{socket}"
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "docker.io/library/pause:test"
            restrict_oom_score_adj = true
            disable_apparmor = true
            cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{self._files}/cni" }}
        """
        self._start("containerd", f"--config={self._write('containerd.toml', config)}")
        wait_until(socket.exists, what="containerd")
        run(*self._sandbox.enter, "ctr", "-a", socket, "-n", "k8s.io", "images", "import", images)

    def _start_kubelet(self):
        for name, value in KUBELET_SYSCTLS.items():
            file = self._write(name.replace("/", "."), f"{value}\n")
            run(*self._sandbox.enter, "mount", "--bind", file, f"/proc/sys/{name}")
        # The kubelet opens the kernel's log. It gets an empty file instead.
        run(*self._sandbox.enter, "touch", "/dev/kmsg")
        config = f"""
            apiVersion: kubelet.config.k8s.io/v1beta1
            kind: KubeletConfiguration
            containerRuntimeEndpoint: unix://{self._files}/cri.sock
            authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
            authorization: {{mode: AlwaysAllow}}
            oomScoreAdj: 0
            maxOpenFiles: {resource.getrlimit(resource.RLIMIT_NOFILE)[1]}
            failSwapOn: false
            evictionHard: {{memory.available: 1Mi}}
            imageGCHighThresholdPercent: 100
            clusterDNS: [{HOST_IP}]
        """
        flags = (f"--config={self._write('kubelet.yaml', config)}", "--root-dir=/data/kubelet")
        self._start("kubelet", self._kubeconfig, *flags, f"--node-ip={HOST_IP}")
        self._start(
            "kube-proxy", self._kubeconfig, "--oom-score-adj=0", "--conntrack-max-per-core=0"
        )
        self._wait_for("Ready", "get", "nodes", "--no-headers")

    def _create_volume(self, name):
        (self._files / name).mkdir()
        volume = f"""
            apiVersion: v1
            kind: PersistentVolume
            metadata: {{name: {name}}}
            spec:
              capacity: {{storage: 1Gi}}
              accessModes: [ReadWriteOnce]
              local: {{path: {self._files / name}}}
              nodeAffinity:
                required:
                  nodeSelectorTerms:
                    - matchExpressions: [{{key: kubernetes.io/hostname, operator: Exists}}]
        """
        self("create", "--filename=-", stdin=dedent(volume))
