"""Create the release's certificates as Secrets, unless they exist. No Secret is ever changed.

Usage: certificates.py ACCOUNT_DIRECTORY NAMESPACE PREFIX HOST...
Helm's own functions cannot write the URI that marks a node's certificate, and would store the keys
in the release.
"""

import json
import os
import ssl
import subprocess
import sys
from base64 import b64decode, b64encode
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from tempfile import TemporaryDirectory

DAYS = "3650"
"""As long as the CA lasts, because a release may run for years without an upgrade."""
TIMEOUT_S = 30


class Secrets:
    """The Secrets of one namespace. A request that fails ends the program."""

    def __init__(self, account: Path, namespace: str) -> None:
        self._token = (account / "token").read_text().strip()
        self._path = f"/api/v1/namespaces/{namespace}/secrets"
        # The default context's strict checks reject the CAs of some Kubernetes clusters.
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.load_verify_locations(account / "ca.crt")

    def read(self, name: str) -> dict[str, bytes] | None:
        """Return a Secret's files, or None if it does not exist."""
        status, body = self._request("GET", f"{self._path}/{name}")
        if status == HTTPStatus.NOT_FOUND:
            return None
        if status != HTTPStatus.OK:
            sys.exit(f"cannot read the Secret {name}: {status} {body}")
        return {key: b64decode(value) for key, value in json.loads(body)["data"].items()}

    def create(self, name: str, files: dict[str, Path]) -> None:
        data = {key: b64encode(file.read_bytes()).decode() for key, file in files.items()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}
        status, body = self._request("POST", self._path, json.dumps(secret))
        if status != HTTPStatus.CREATED:
            sys.exit(f"cannot create the Secret {name}: {status} {body}")
        print(f"created the Secret {name}")

    def _request(self, method: str, path: str, body: str | None = None) -> tuple[int, str]:
        host = os.environ["KUBERNETES_SERVICE_HOST"]
        port = int(os.environ["KUBERNETES_SERVICE_PORT"])
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        with closing(HTTPSConnection(host, port, timeout=TIMEOUT_S, context=self._context)) as api:
            api.request(method, path, body, headers)
            response = api.getresponse()
            return response.status, response.read().decode()


def issue(directory: Path, *arguments: str) -> None:
    command = ["dynamo-node", "certs", *arguments, f"--dir={directory}", f"--days={DAYS}"]
    subprocess.run(command, check=True)


def create_missing(secrets: Secrets, prefix: str, hosts: list[str], directory: Path) -> None:
    holders = {
        "node": ("node", ["create-node", "*", *(f"--host={host}" for host in hosts)]),
        "root": ("client.root", ["create-client", "root"]),
        "prometheus": ("client.prometheus", ["create-client", "prometheus"]),
    }
    missing = [name for name in holders if secrets.read(f"{prefix}-{name}") is None]
    if not missing:
        return
    if authority := secrets.read(f"{prefix}-ca"):
        for file in ("ca.crt", "ca.key"):
            (directory / file).touch(0o600)
            (directory / file).write_bytes(authority[file])
    elif len(missing) < len(holders):
        sys.exit(
            f"cannot create the Secret {prefix}-{missing[0]}: the Secret {prefix}-ca, which "
            "signed the others, is missing; restore it"
        )
    else:
        issue(directory, "create-ca")
        secrets.create(f"{prefix}-ca", {file: directory / file for file in ("ca.crt", "ca.key")})
    for name in missing:
        stem, arguments = holders[name]
        issue(directory, *arguments)
        files = {"ca.crt": "ca.crt", "tls.crt": f"{stem}.crt", "tls.key": f"{stem}.key"}
        secrets.create(f"{prefix}-{name}", {key: directory / file for key, file in files.items()})


if __name__ == "__main__":
    account, namespace, prefix, *hosts = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        create_missing(Secrets(Path(account), namespace), prefix, hosts, Path(scratch))
