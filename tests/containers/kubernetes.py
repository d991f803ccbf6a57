"""deploy/kubernetes.yml before a real API server, without nodes. `make test-kubernetes` runs this file by its name."""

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
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from db_instance.engines import programs
from deploy.container.invitations import add_to_secret
from tests.harness.waiting import wait_until

_MANIFEST = (Path(__file__).parents[2] / "deploy" / "kubernetes.yml").read_text()
_PACKAGES = ("kubernetes-server >=1.34,<1.35", "kubernetes-client >=1.34,<1.35", "etcd")
_KUBERNETES = programs.Package("Kubernetes", "1.34", "kube-apiserver", _PACKAGES)
_BIN = _KUBERNETES.shared / "bin"


class Server:
    """A Kubernetes API server on loopback, and kubectl for it."""

    def __init__(self, folder: Path, address: str) -> None:
        self.folder, self.address, self.token = folder, address, secrets.token_hex()
        self.authority = folder / "apiserver.crt"

    def run(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = [_BIN / "kubectl", f"--server=https://{self.address}", f"--token={self.token}"]
        command += [f"--certificate-authority={self.authority}", *words]
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, env={"HOME": str(self.folder)}, timeout=60
        )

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


def _apply(*more: str) -> list[str]:
    return ["apply", "--namespace=shop", "--validate=strict", "--filename=-", *more]


def test_the_server_accepts_the_manifest_without_a_warning(server: Server) -> None:
    assert server.must(*_apply("--dry-run=server"), stdin=_MANIFEST).count("statefulset.apps/") == 3


def test_a_misspelt_field_fails(server: Server) -> None:
    result = server.run(
        *_apply("--dry-run=server"), stdin=_MANIFEST.replace("readinessProbe", "readynessProbe")
    )
    assert result.returncode != 0
    assert 'unknown field "readynessProbe"' in result.stderr


def test_the_server_accepts_the_pods(server: Server) -> None:
    """It checks a pod more strictly than a template. No controller runs here, so the test makes the pods."""
    server.must(*_apply(), stdin=_MANIFEST)
    sets = json.loads(server.must("get", "statefulsets", "--namespace=shop", "--output=json"))["items"]
    for each in sets:
        pod = {"apiVersion": "v1", "kind": "Pod", **each["spec"]["template"]}
        pod["metadata"]["name"] = f"{each['metadata']['name']}-0"
        for claim in (it["metadata"]["name"] for it in each["spec"]["volumeClaimTemplates"]):
            pod["spec"]["volumes"].append({"name": claim, "persistentVolumeClaim": {"claimName": claim}})
        server.must(*_apply("--dry-run=server"), stdin=json.dumps(pod))
    assert [each["spec"]["template"]["metadata"]["labels"]["az"] for each in sets] == ["az1", "az2", "az3"]


def test_a_pod_can_store_join_tokens_and_no_other_secret(server: Server, tmp_path: Path) -> None:
    server.must(*_apply(), stdin=_MANIFEST)
    server.must("create", "secret", "generic", "sixfold-password", "--namespace=shop")
    (tmp_path / "token").write_text(server.must("create", "token", "sixfold", "--namespace=shop"))
    (tmp_path / "namespace").write_text("shop")
    (tmp_path / "ca.crt").symlink_to(server.authority)
    names = [f"sixfold-az{zone}-0.sixfold-machines.shop.svc.cluster.local" for zone in (2, 3)]
    for name in names:
        add_to_secret(server.address, tmp_path, "sixfold-invitations", {name: "token"})
    server.must(*_apply(), stdin=_MANIFEST)  # this must not empty the Secret
    secret = server.must("get", "secret", "sixfold-invitations", "--namespace=shop", "--output=json")
    assert json.loads(secret)["data"] == dict.fromkeys(names, base64.b64encode(b"token").decode())
    with pytest.raises(HTTPError, match="Forbidden"):
        add_to_secret(server.address, tmp_path, "sixfold-password", {"password": "other"})


if __name__ == "__main__":
    # Before pytest, so that the download does not count towards a test's time limit.
    programs.PACKAGES["kubernetes"] = _KUBERNETES
    sys.argv[1:] = ["--engine", "kubernetes", str(_KUBERNETES.shared)]
    os._exit(programs.main())
