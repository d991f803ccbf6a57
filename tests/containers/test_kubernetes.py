"""The Helm chart, and the manifest that is rendered from it, against a real API server without nodes.

As a program, this file downloads the tools, and with --render it also writes the manifest.
"""

import base64
import json
import os
import secrets
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from urllib.error import HTTPError

import pytest
from container.api_server import ApiServer
from container.invitations import add_to_secret
from container.pod_addresses import addresses_of
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from runtime import programs
from tests.harness.waiting import wait_until

_CHART = Path(__file__).parents[2] / "deploy" / "helm" / "sixfold"
_MANIFEST_FILE = _CHART.parents[1] / "kubernetes.yml"
_MANIFEST = _MANIFEST_FILE.read_text()
_PACKAGES = ("kubernetes-server >=1.34,<1.35", "kubernetes-client >=1.34,<1.35", "etcd")
_KUBERNETES = programs.Package("Kubernetes", "1.34", "kube-apiserver", _PACKAGES)
_HELM = programs.Package("Helm", "4", "helm", ("kubernetes-helm >=4,<5",))
_BIN = _KUBERNETES.shared / "bin"
_EVERY_VALUE = {
    "engine": "mysql",
    "copies": 3,
    "image": "registry.example/sixfold:2",
    "imagePullPolicy": "Always",
    "imagePullSecrets": [{"name": "registry"}],
    "passwordSecret": "mine",
    "masterKeySecret": "my-key",
    "tlsSecret": "my-certificate",
    "extraEnv": [{"name": "AWS_REGION", "value": "eu-west-1"}],
    "envFrom": [{"secretRef": {"name": "bucket"}}],
    "extraVolumes": [{"name": "backups", "nfs": {"server": "files.example", "path": "/export"}}],
    "extraVolumeMounts": [{"name": "backups", "mountPath": "/backups"}],
    "podAnnotations": {"prometheus.io/scrape": "yes"},
    "priorityClassName": "system-cluster-critical",
    "extraArgs": ["--set", "search_path=a, 'b: c'"],
    "storage": {"size": "1Ti", "className": "fast"},
    "cacheVolume": {"hostPath": {"path": "/mnt/nvme"}},
    "resources": {"limits": {"memory": "8Gi"}},
    "requireZones": True,
    "nodeSelector": {"disk": "nvme"},
    "tolerations": [{"key": "database", "operator": "Exists"}],
    "service": {
        "type": "LoadBalancer",
        "annotations": {"a": "b"},
        "loadBalancerSourceRanges": ["10.1.0.0/16"],
    },
    "clusterDomain": "corp.example",
}


def _rendered() -> str:
    command = [_HELM.shared / "bin" / "helm", "template", "sixfold", _CHART]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    header = "# Rendered from deploy/helm/sixfold by `make manifest`. docs/operate/kubernetes.md explains it."
    return "".join(f"{line}\n" for line in (header, *lines) if line and not line.startswith("# Source:"))


class Server:
    """A Kubernetes API server on loopback, and kubectl and helm for it."""

    def __init__(self, folder: Path, address: str) -> None:
        self.folder, self.address, self.token = folder, address, secrets.token_hex()
        self.authority = folder / "apiserver.crt"

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [_BIN / "kubectl", f"--server=https://{self.address}", f"--token={self.token}"]
        command += [f"--certificate-authority={self.authority}", *words]
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, env={"HOME": str(self.folder)}, timeout=60
        )

    def helm(self, *words: str, values: object = None, status: int = 0) -> str:
        command = [_HELM.shared / "bin" / "helm", f"--kube-apiserver=https://{self.address}"]
        command += [f"--kube-token={self.token}", f"--kube-ca-file={self.authority}", *words]
        command += ["--values=-"] if values else []
        result = subprocess.run(
            command,
            input=json.dumps(values),
            capture_output=True,
            text=True,
            env={"HOME": str(self.folder)},
            timeout=60,
        )
        assert result.returncode == status, result.stderr
        return result.stdout + result.stderr

    def items(self, kinds: str, namespace: str) -> list[dict]:
        return json.loads(self.must("get", kinds, f"--namespace={namespace}", "--output=json"))["items"]

    def is_ready(self) -> bool:
        try:
            context = ssl.create_default_context(cadata=self.authority.read_text())
            with closing(HTTPSConnection(self.address, context=context, timeout=10)) as connection:
                connection.request("GET", "/readyz", headers={"Authorization": f"Bearer {self.token}"})
                return connection.getresponse().status == 200
        except OSError:
            return False

    def must(self, *words: str, stdin: str = "") -> str:
        result = self.run(*words, stdin=stdin)
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout


def _free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder, (address, clients, peers) = tmp_path_factory.mktemp("kubernetes"), _free_addresses(3)
    server = Server(folder, address)
    (folder / "tokens").write_text(f"{server.token},admin,admin,system:masters\n")
    key = ec.generate_private_key(ec.SECP256R1())
    (folder / "key").write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    )
    etcd = f"""etcd --data-dir=etcd --listen-client-urls=http://{clients} --advertise-client-urls=http://{clients}
        --listen-peer-urls=http://{peers}"""
    api = f"""kube-apiserver --etcd-servers=http://{clients} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
        --secure-port={address.partition(":")[2]} --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens
        --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=https://{address}
        --service-cluster-ip-range=10.96.0.0/24 --authorization-mode=RBAC --allow-privileged"""
    with ExitStack() as stack:
        for name, *words in (etcd.split(), api.split()):
            environment = {"ETCD_UNSUPPORTED_ARCH": "arm64"}
            process = stack.enter_context(
                subprocess.Popen([_BIN / name, *words], cwd=folder, env=environment)
            )
            stack.callback(process.kill)
        wait_until(lambda: process.poll() is not None or server.is_ready(), "the API server")
        assert process.returncode is None, "the API server has ended"
        server.must("create", "namespace", "shop")
        yield server


def _apply(*more: str, namespace: str = "shop") -> list[str]:
    return ["apply", f"--namespace={namespace}", "--validate=strict", "--filename=-", *more]


def test_the_manifest_is_the_rendered_chart() -> None:
    assert _rendered() == _MANIFEST, "run `make manifest`"


def test_the_server_accepts_the_manifest_without_a_warning(server: Server) -> None:
    assert server.must(*_apply("--dry-run=server"), stdin=_MANIFEST).count("statefulset.apps/") == 3


def test_a_misspelt_field_fails(server: Server) -> None:
    result = server.run(
        *_apply("--dry-run=server"), stdin=_MANIFEST.replace("readinessProbe", "readynessProbe")
    )
    assert result.returncode != 0
    assert "unknown field" in result.stderr and "readynessProbe" in result.stderr


def _accepted_pods(server: Server, namespace: str) -> list[dict]:
    """The server checks a pod more strictly than a template. No controller runs here, so this makes the pods."""
    pods = []
    for each in server.items("statefulsets", namespace):
        pod = {"apiVersion": "v1", "kind": "Pod", **each["spec"]["template"]}
        pod["metadata"]["name"] = f"{each['metadata']['name']}-0"
        for claim in (it["metadata"]["name"] for it in each["spec"]["volumeClaimTemplates"]):
            pod["spec"]["volumes"].append({"name": claim, "persistentVolumeClaim": {"claimName": claim}})
        server.must(*_apply("--dry-run=server", namespace=namespace), stdin=json.dumps(pod))
        pods.append(pod)
    return pods


def test_the_server_accepts_the_pods(server: Server) -> None:
    server.must(*_apply(), stdin=_MANIFEST)
    assert [each["metadata"]["labels"]["az"] for each in _accepted_pods(server, "shop")] == [
        "az1",
        "az2",
        "az3",
    ]


def test_two_releases_share_a_namespace_and_every_value_reaches_its_object(server: Server) -> None:
    server.helm("install", "plain", str(_CHART), "--namespace=two", "--create-namespace")
    server.helm("install", "custom", str(_CHART), "--namespace=two", values=_EVERY_VALUE)
    assert [each["metadata"]["labels"]["app"] for each in _accepted_pods(server, "two")] == 3 * [
        "custom"
    ] + 3 * ["plain"]
    server.helm("uninstall", "plain", "--namespace=two")
    stored = json.dumps(server.items("statefulsets,services", "two"))
    assert [each for each in _texts(_EVERY_VALUE) if f'{each}"' not in stored] == []
    assert "preferredDuringScheduling" not in stored and "plain" not in stored
    assert "SIXFOLD_MEMORY_BYTES" in _MANIFEST and "SIXFOLD_MEMORY_BYTES" not in stored, "the limit applies"
    assert "--set=ssl_cert=" in stored and "ssl_cert_file" not in stored and "pg_isready" not in stored


def _texts(value: object) -> list[str]:
    if isinstance(value, dict | list):
        return [
            text for each in (value.values() if isinstance(value, dict) else value) for text in _texts(each)
        ]
    return [value] if isinstance(value, str) else []


def test_helm_adopts_the_manifest_and_an_upgrade_keeps_the_join_tokens(server: Server) -> None:
    def identities() -> list[str]:
        return [each["metadata"]["uid"] for each in server.items("statefulsets,services", "old")]

    server.must("create", "namespace", "old")
    server.must(*_apply(namespace="old"), stdin=_MANIFEST)
    token = json.dumps({"stringData": {"machine": "token"}})
    server.must("patch", "secret", "sixfold-invitations", "--namespace=old", f"--patch={token}")
    before = identities()
    server.helm(
        "install", "sixfold", str(_CHART), "--namespace=old", "--take-ownership", "--server-side=false"
    )
    server.helm("upgrade", "sixfold", str(_CHART), "--namespace=old", "--reuse-values", "--set=image=newer")
    assert identities() == before
    assert {each["spec"]["containers"][0]["image"] for each in _accepted_pods(server, "old")} == {"newer"}
    assert "machine" in server.must(
        "get", "secret", "sixfold-invitations", "--namespace=old", "--output=jsonpath={.data}"
    )


def test_helm_refuses_a_misspelt_value_and_a_name_that_is_no_host_name(server: Server) -> None:
    assert "sise" in server.helm(
        "template", "shop", str(_CHART), values={"storage": {"sise": "1Gi"}}, status=1
    )
    assert "engine" in server.helm("template", "shop", str(_CHART), values={"engine": "mariadb"}, status=1)
    assert "host names" in server.helm("template", "my.shop", str(_CHART), status=1)


@pytest.fixture
def as_pod(server: Server, tmp_path: Path) -> ApiServer:
    server.must(*_apply(), stdin=_MANIFEST)
    (tmp_path / "token").write_text(server.must("create", "token", "sixfold", "--namespace=shop"))
    (tmp_path / "namespace").write_text("shop")
    (tmp_path / "ca.crt").symlink_to(server.authority)
    return ApiServer(server.address, tmp_path)


def test_a_pod_can_store_join_tokens_and_no_other_secret(server: Server, as_pod: ApiServer) -> None:
    server.must("create", "secret", "generic", "sixfold-password", "--namespace=shop")
    names = [f"sixfold-az{zone}-0.sixfold-machines.shop.svc.cluster.local" for zone in (2, 3)]
    for name in names:
        add_to_secret(as_pod, "sixfold-invitations", {name: "token"})
    server.must(*_apply(), stdin=_MANIFEST)  # this must not empty the Secret
    secret = server.must("get", "secret", "sixfold-invitations", "--namespace=shop", "--output=json")
    assert json.loads(secret)["data"] == dict.fromkeys(names, base64.b64encode(b"token").decode())
    with pytest.raises(HTTPError, match="Forbidden"):
        add_to_secret(as_pod, "sixfold-password", {"password": "other"})


def test_a_pod_can_watch_the_addresses_of_its_release_and_no_others(
    server: Server, as_pod: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("container.pod_addresses._WATCH_S", 100)
    pod = _accepted_pods(server, "shop")[1]
    server.must(*_apply(), stdin=json.dumps(pod))
    named = ("pod", "sixfold-az2-0", "--namespace=shop")
    server.must("create", "configmap", "newer-than-the-pod", "--namespace=shop")
    addresses = addresses_of(as_pod, "sixfold-az2-0")
    assert next(addresses) == ""
    server.must("patch", *named, "--subresource=status", '--patch={"status": {"podIP": "10.244.2.7"}}')
    assert next(addresses) == "10.244.2.7"
    server.must("delete", *named)
    assert "" in addresses
    with pytest.raises(HTTPError, match="Forbidden"):
        next(addresses_of(as_pod, "other"))


if __name__ == "__main__":
    # Before pytest, so that the download does not count towards a test's time limit.
    renders = sys.argv[1:] == ["--render"]
    for package in (_HELM,) if renders else (_HELM, _KUBERNETES):
        programs.PACKAGES["tool"] = package
        sys.argv[1:] = ["--engine", "tool", str(package.shared)]
        if status := programs.main():
            os._exit(status)
    if renders:
        _MANIFEST_FILE.write_text(_rendered())
    os._exit(0)
