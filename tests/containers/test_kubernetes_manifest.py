"""The example manifest on a real Kubernetes node, deployed as kubernetes.md describes."""

import json
import re
import threading
from collections import Counter
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.containers.node import Node
from tests.containers.sandbox import HOST_IP, SVCMESH, api, resolve, run
from tests.interop.processes import wait_until
from tests.interop.releases import ROOT

pytestmark = pytest.mark.containers

poll = partial(wait_until, every_s=1)


@pytest.fixture(scope="module")
def node(sandbox, engine, image):
    if Path("/sys/fs/cgroup/cgroup.controllers").exists():
        pytest.skip(
            "with cgroup v2, the kubelet needs controllers that are not delegated to the sandbox"
        )
    engine("import", '--change=CMD ["/bin/sleep", "inf"]', sandbox.shared / "web.tar", "pause:test")
    for name in ("web", "svcmesh"):
        engine("tag", name, f"{name}:test")
    images = sandbox.shared / "images.tar"
    engine("save", f"--output={images}", "pause:test", "web:test", "svcmesh:test")
    engine.stop()
    # Docker's rules drop forwarded packets.
    run("nft", "flush ruleset")
    with Node(sandbox).running(images) as running:
        yield running


@pytest.fixture(scope="module")
def svcmesh(sandbox):
    """Runs commands on a server outside Kubernetes, with the management token."""
    config, data = sandbox.shared / "config", sandbox.shared / "data"
    flags = (f"-bind={HOST_IP}", f"-config-dir={config}", f"-data-dir={data}")
    run(*SVCMESH, "init", "-no-start", "-node=s1", *flags)
    with sandbox.daemon("server", *SVCMESH, "agent", f"-config-dir={config}"):
        wait_until(lambda: api("status/leader"), what="a leader")
        yield partial(
            run, "env", f"CONSUL_HTTP_TOKEN_FILE={config}/private/management.token", *SVCMESH
        )


@pytest.fixture(scope="module")
def kubectl(node, svcmesh):
    """Runs kubectl in the agents' namespace. `web` has two pods, and `db` runs on the server."""
    manifest = (ROOT / "examples/kubernetes/svcmesh.yaml").read_text()
    manifest = manifest.replace("10.0.0.1", HOST_IP).replace(
        "&image svcmesh", "&image svcmesh:test"
    )
    node("apply", "--filename=-", stdin=manifest)
    kubectl = partial(node, "--namespace=svcmesh")
    token = re.search(r"svcmesh1\.\S+", svcmesh("join-token", "create", "-role=client"))[0]
    kubectl("create", "secret", "generic", "svcmesh-join", f"--from-literal=token={token}")
    poll(lambda: len(ready_pods(kubectl)) == 2, what=lambda: kubectl("describe", "pods"))
    kubectl("delete", "secret", "svcmesh-join")
    rules = 'service "kubernetes-sync" { policy = "write" } service "web" { policy = "write" }'
    svcmesh("acl", "policy", "create", "-name=east", f"-rules={rules}")
    for accessor in re.findall(r"(\S+)\n.*Agent token of east-", svcmesh("acl", "token", "list")):
        svcmesh("acl", "token", "update", f"-accessor-id={accessor}", "-append-policy-name=east")
    svcmesh("services", "register", "-name=db", "-port=5432")
    node("create", "deployment", "web", "--image=web:test", "--replicas=2", "--port=80")
    node("expose", "deployment", "web")
    prefix = "consul.hashicorp.com/service-"
    node("annotate", "service", "web", f"{prefix}sync=true", f"{prefix}name=web")
    return kubectl


@pytest.fixture
def dns(kubectl):
    """Resolves a service through `svcmesh-dns`, once both agents work."""
    address = kubectl("get", "service", "svcmesh-dns", "--output=jsonpath={.spec.clusterIP}")
    dns = partial(resolve, server=address, port=53)
    poll(lambda: len(ready_pods(kubectl)) == 2, what="two ready agents")
    poll(
        lambda: (
            len(resolve("kubernetes-sync")) == len(resolve("web")) == 2
            and all(dns("db") and dns("web") for _ in range(20))
        ),
        what="the services",
    )
    return dns


def ready_pods(kubectl):
    """Return the addresses of the agents' ready pods, by name."""
    return {
        pod["metadata"]["name"]: pod["status"]["podIP"]
        for pod in json.loads(kubectl("get", "pods", "--output=json"))["items"]
        if "deletionTimestamp" not in pod["metadata"]
        and any(status["ready"] for status in pod["status"].get("containerStatuses", ()))
    }


@contextmanager
def no_query_fails(dns, *, removed_count=1):
    """Query from inside and outside the cluster while the block removes agent pods."""
    outcomes, is_done = Counter(), threading.Event()
    queries = [partial(dns, "db"), partial(dns, "web"), partial(resolve, "web")]

    def keep_querying():
        while not is_done.wait(0.05):
            for query in queries:
                try:
                    outcomes["ok" if query() else f"{query}: no address"] += 1
                except TimeoutError:
                    outcomes["lost"] += 1
                except OSError as error:
                    outcomes[f"{query}: {error}"] += 1

    thread = threading.Thread(target=keep_querying)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
    print(outcomes)
    # When kube-proxy removes a pod, it deletes its UDP flows, including that of a query in flight.
    assert outcomes.pop("lost", 0) <= removed_count
    assert outcomes.keys() == {"ok"}


@contextmanager
def cut_off(hook, match):
    """Drop the gossip and RPC packets that `match`."""
    rule = f"{match} meta l4proto {{ tcp, udp }} th dport {{ 8300, 8301 }} drop"
    chain = f"chain cut {{ type filter hook {hook} priority -300; {rule}; }}"
    run("nft", f"table ip cut_{hook} {{ {chain}; }}")
    try:
        yield
    finally:
        run("nft", f"delete table ip cut_{hook}")


def test_no_query_fails_during_rollouts_of_the_application_and_the_agents(node, kubectl, dns):
    before = dns("web")
    with no_query_fails(dns, removed_count=2):
        for client, name in (node, "deployment/web"), (kubectl, "statefulset/svcmesh"):
            client("rollout", "restart", name)
            client("rollout", "status", name)
    assert dns("web").isdisjoint(before)


def test_drain_leaves_one_working_agent(kubectl, dns):
    with no_query_fails(dns):
        try:
            output = kubectl(
                "drain", "host1", "--pod-selector=app=svcmesh", "--timeout=20s", check=False
            )
            assert "disruption budget" in output
            assert len(ready_pods(kubectl)) == 1
        finally:
            kubectl("uncordon", "host1")


def test_pod_that_cannot_join_gets_no_queries(kubectl, dns):
    known = ", ".join([HOST_IP, "10.244.0.1", *ready_pods(kubectl).values()])
    with no_query_fails(dns), cut_off("prerouting", f"ip saddr != {{ {known} }}"):
        kubectl("delete", "pod", "svcmesh-1")
        poll(lambda: "agent running" in kubectl("logs", "svcmesh-1", check=False), what="the agent")
        output = kubectl(
            "wait", "--for=condition=Ready", "pod/svcmesh-1", "--timeout=30s", check=False
        )
        assert "timed out" in output


def test_pods_stay_ready_and_can_be_replaced_while_the_server_is_unreachable(kubectl, dns):
    with cut_off("input", ""), cut_off("output", ""):
        poll(lambda: not dns("db"), what="the failure of the server")
        assert len(ready_pods(kubectl)) == 2
        kubectl("delete", "pod", "svcmesh-1")
        poll(
            lambda: len(ready_pods(kubectl)) == 2,
            what=lambda: kubectl("logs", "--all-containers", "svcmesh-1", check=False),
        )
        poll(lambda: all(dns("web") for _ in range(20)), what="answers from both pods")
