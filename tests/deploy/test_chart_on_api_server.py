"""Helm installs the chart on a real API server, whose controllers create the pods. None runs.

KUBERNETES_CRDS may name a directory with the CRDs of Argo Rollouts, KEDA and the Prometheus
Operator. Without it, their kinds are registered without a schema.
"""

import asyncio
import json
import os
import secrets
import shutil
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from chart_values import EVERYTHING, PLAIN, PLAINTEXT, SCHEDULE, SECURE
from deploy_files import CHART, Document, needs, run_tool

from dynamo.toolkit.process.child import ChildProcess, tie_to_parent
from dynamo_bench.harness.cluster import free_base_port

pytestmark = needs(
    "helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "openssl"
)

CUSTOM_KINDS = {
    "PodMonitor": "monitoring.coreos.com/v1",
    "Rollout": "argoproj.io/v1alpha1",
    "AnalysisTemplate": "argoproj.io/v1alpha1",
    "ScaledObject": "keda.sh/v1alpha1",
}
WORKLOADS, TIMEOUT_S = 6, 180


class ControlPlane:
    def __init__(self, kubeconfig: Path) -> None:
        self._config = f"--kubeconfig={kubeconfig}"
        self._cache = f"--cache-dir={kubeconfig.parent / 'cache'}"
        self.processes: list[ChildProcess] = []

    def kubectl(self, *words: str, stdin: str = "") -> str:
        options = (self._config, self._cache, "--warnings-as-errors")
        return run_tool("kubectl", *options, *words, stdin=stdin)

    def helm(self, *words: str | Path, stdin: str = "") -> str:
        return run_tool("helm", self._config, *words, stdin=stdin)

    def create_namespace(self, name: str) -> None:
        """The namespace admits only pods of the `restricted` security standard."""
        self.kubectl("create", "namespace", name)
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        self.kubectl("label", "namespace", name, *levels)

    def deploy(self, release: str, values: Document) -> None:
        """Install or upgrade, in a namespace of the release's name. The hook would never finish."""
        command = ("upgrade", "--install", "--no-hooks", release, CHART, "-n", release, "-f", "-")
        self.helm(*command, stdin=json.dumps(values))
        # Unlike Helm, kubectl fails on unknown fields and on warnings.
        for part in ("manifest", "hooks"):
            objects = self.helm("get", part, release, "-n", release)
            check = ("apply", "--server-side", "--force-conflicts", "--dry-run=server")
            self.kubectl(*check, "--validate=strict", "-n", release, "-f", "-", stdin=objects)

    def list_objects(self, namespace: str, kind: str) -> list[Document]:
        return json.loads(self.kubectl("get", kind, "-n", namespace, "-o", "json"))["items"]

    async def expect(self, namespace: str, kind: str, count: int) -> None:
        def check() -> None:
            found = len(self.list_objects(namespace, kind))
            assert found == count, self.kubectl("events", "-n", namespace, "--types=Warning")

        await self.retry(check)

    async def retry(self, check: Callable[[], object]) -> None:
        """Repeat a check, which runs a program, until it passes."""
        clock = asyncio.get_running_loop().time
        until_s = clock() + TIMEOUT_S
        while True:
            for process in self.processes:
                assert process.status is None, process.output_tail()
            try:
                await asyncio.to_thread(check)
                return
            except AssertionError:
                if clock() > until_s:
                    raise


@pytest.fixture
async def kubernetes(tmp_path: Path) -> AsyncIterator[ControlPlane]:
    port, token = free_base_port((0,), 3), secrets.token_hex(16)
    etcd, peer = (f"http://127.0.0.1:{port + offset}" for offset in (1, 2))
    key, certificate, kubeconfig = (tmp_path / name for name in ("key", "crt", "kubeconfig"))
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    run_tool("openssl", *request.split(), "-keyout", key, "-out", certificate)
    (tmp_path / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(certificate)}
    config = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    kubeconfig.write_text(json.dumps(config))
    plane = ControlPlane(kubeconfig)
    async with AsyncExitStack() as stack:

        def start(command: str) -> None:
            program, *options = command.split()
            tied = tie_to_parent([shutil.which(program), *options])
            plane.processes.append(ChildProcess(tied, cwd=tmp_path))
            stack.push_async_callback(plane.processes[-1].stop, 0)

        start(
            f"etcd --data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} "
            f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} "
            f"--initial-cluster=default={peer} --unsafe-no-fsync"
        )
        start(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} "
            "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none "
            "--tls-cert-file=crt --tls-private-key-file=key --token-auth-file=tokens "
            "--authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24 "
            f"--service-account-issuer={server['server']} "
            "--service-account-key-file=crt --service-account-signing-key-file=key"
        )
        await plane.retry(lambda: plane.kubectl("get", "--raw=/readyz"))
        start(
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false "
            "--controllers=serviceaccount,statefulset,deployment,replicaset,job "
            "--flex-volume-plugin-dir=plugins"
        )
        _register_custom_kinds(plane)
        yield plane


def _register_custom_kinds(plane: ControlPlane) -> None:
    if directory := os.environ.get("KUBERNETES_CRDS"):
        plane.kubectl("create", "--warnings-as-errors=false", "-f", directory)
    else:
        for kind, api in CUSTOM_KINDS.items():
            plane.kubectl("create", "-f", "-", stdin=json.dumps(_build_crd(kind, *api.split("/"))))
    plane.kubectl("wait", "--for=condition=Established", "crd", "--all", "--timeout=100s")


def _build_crd(kind: str, group: str, version: str) -> Document:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }


async def test_chart_installs_and_upgrades(kubernetes: ControlPlane) -> None:
    await _check_plain_release(kubernetes, "dynamo")
    await _check_secure_release(kubernetes, "1-release-name-of-the-greatest-length-that-helm-takes")


async def _check_plain_release(plane: ControlPlane, name: str) -> None:
    plane.create_namespace(name)
    plane.deploy(name, PLAINTEXT)
    await plane.expect(name, "pods", 3)
    with pytest.raises(AssertionError, match="this release runs without TLS"):
        plane.deploy(name, {"replicas": 3})  # Without any value, Helm reuses the previous ones.
    plane.deploy(name, PLAINTEXT | {"replicas": 5, "cluster": {"existing": True}, "shop": PLAIN})
    await plane.expect(name, "persistentvolumeclaims", 5)
    await plane.expect(name, "pods", 5 + WORKLOADS)  # no controller acts on the autoscalers
    await plane.expect(name, "horizontalpodautoscalers", WORKLOADS)
    plane.helm("rollback", "--no-hooks", name, "-n", name)
    await plane.expect(name, "deployments", 0)


async def _check_secure_release(plane: ControlPlane, name: str) -> None:
    def deploy(**shop: object) -> None:
        store = {"authorization": "required", "encryption": {"secretName": "keys"}}
        plane.deploy(name, SECURE | store | {"shop": SECURE["shop"] | shop})

    plane.create_namespace(name)
    deploy(autoscaling={"mode": "fixed"})
    plane.kubectl(
        "create", "-n", name, "-f", "-", stdin=plane.helm("get", "hooks", name, "-n", name)
    )
    await plane.expect(name, "pods", 3 + 2 + 2 * WORKLOADS)
    deploy(autoscaling={"mode": "keda", "schedules": [SCHEDULE]}, rollout={"strategy": "canary"})
    await plane.expect(name, "scaledobjects", WORKLOADS)
    deploy(rollout={"strategy": "blueGreen"})
    await plane.expect(name, "rollouts", WORKLOADS)


async def test_the_hook_creates_the_certificates_once(
    kubernetes: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kubernetes.create_namespace("dynamo")
    for _ in ("install", "upgrade"):
        kubernetes.deploy("dynamo", {})
    hooks = kubernetes.helm("get", "hooks", "dynamo", "-n", "dynamo")
    kubernetes.kubectl("create", "-n", "dynamo", "-f", "-", stdin=hooks)
    await kubernetes.expect("dynamo", "pods", 3 + 3)

    (tmp_path / "token").write_text(
        kubernetes.kubectl("create", "token", "dynamo-tls", "-n", "dynamo")
    )
    shutil.copy(tmp_path / "crt", tmp_path / "ca.crt")
    server = json.loads((tmp_path / "kubeconfig").read_text())["clusters"][0]["cluster"]["server"]
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", server.rpartition(":")[2])
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    jobs = {job["metadata"]["name"]: job for job in kubernetes.list_objects("dynamo", "jobs")}
    command = jobs["dynamo-tls"]["spec"]["template"]["spec"]["containers"][0]["command"]

    def run_hook() -> dict[str, Document]:
        run_tool(*(tmp_path if word == "/etc/dynamo-account" else word for word in command))
        found = kubernetes.list_objects("dynamo", "secrets")
        return {at["metadata"]["name"]: at["data"] for at in found if at["type"] == "Opaque"}

    created = run_hook()
    assert created.keys() == {f"dynamo-tls-{at}" for at in ("ca", "node", "root", "prometheus")}
    assert len({each["ca.crt"] for each in created.values()}) == 1
    assert run_hook() == created
    kubernetes.kubectl("delete", "secret", "-n", "dynamo", "dynamo-tls-ca", "dynamo-tls-root")
    with pytest.raises(AssertionError, match=r"dynamo-tls-ca.* is missing"):
        run_hook()


async def test_the_gateway_and_the_archiver_get_their_pods(kubernetes: ControlPlane) -> None:
    kubernetes.create_namespace("store")
    kubernetes.deploy("store", EVERYTHING)
    await kubernetes.expect("store", "pods", EVERYTHING["replicas"] + 4)
    assert len(kubernetes.list_objects("store", "poddisruptionbudgets")) == 3
