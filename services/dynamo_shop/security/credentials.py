"""The files that identify the services of a secured shop.

tls/ca.crt                  the shop's own CA; tls/ca.key is needed only to issue certificates
tls/node.NAME.crt, .key     a service's certificate, for serving and for calling
store/ca.crt                the CA of the storage nodes
store/NAME.key              a service's access key for the store
"""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import grpc

from dynamo.wire.rpc.tls import Wrapper, build_acceptor
from dynamo_client import Database, InvalidCertificate, Tls, connect
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime import tracing

VARIABLE = "DYNAMO_SHOP_CREDENTIALS"
GATEWAY, OPERATOR = "gateway", "operator"
"""Callers that are not services: the HTTP gateway, and the maintenance commands."""
_REMEDY = "check --credentials, or create the file with `dynamo-shop credentials`"


class Credentials:
    """Methods raise CannotServe if a file is missing."""

    def __init__(self, directory: Path) -> None:
        self.tls_directory, self.store_directory = directory / "tls", directory / "store"
        self.store_ca = self.store_directory / "ca.crt"

    @classmethod
    def from_environment(cls) -> Credentials | None:
        directory = os.environ.get(VARIABLE)
        return cls(Path(directory)) if directory else None

    def access_key_file(self, name: str) -> Path:
        return self.store_directory / f"{name}.key"

    def read_access_key(self, name: str) -> str:
        return _read(self.access_key_file(name)).decode().strip()

    def build_server_tls(self, names: Sequence[str]) -> Wrapper:
        """The server presents the certificate of the service that the caller names (SNI)."""
        ca, stem = self.tls_directory / "ca.crt", self.tls_directory / "node"
        files = {
            build_host_name(name): Tls(ca, f"{stem}.{name}.crt", f"{stem}.{name}.key")
            for name in names
        }
        try:
            return build_acceptor(files)
        except InvalidCertificate as error:
            raise CannotServe(f"{error}; {_REMEDY}") from None

    def build_channel_credentials(self, caller: str) -> grpc.ChannelCredentials:
        ca = _read(self.tls_directory / "ca.crt")
        return grpc.ssl_channel_credentials(ca, *self._read_key_pair(caller))

    def _read_key_pair(self, name: str) -> tuple[bytes, bytes]:
        stem = self.tls_directory / f"node.{name}"
        return _read(Path(f"{stem}.key")), _read(Path(f"{stem}.crt"))


def build_host_name(service: str) -> str:
    """Return the name that a service's certificate must carry, wherever the service runs."""
    return f"{service}.shop.internal"


def connect_store(seeds: str, name: str = OPERATOR, regions: Sequence[str] = ()) -> Database:
    """Connect as `name` in a secured shop, and otherwise as the client's variables direct."""
    credentials = Credentials.from_environment()
    open_store = partial(connect, seeds, tracing=tracing.is_on(), regions=regions or None)
    if credentials is None:
        return open_store()
    return open_store(access_key=credentials.read_access_key(name), tls=Tls(credentials.store_ca))


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise CannotServe(f"cannot read {file}: {error.strerror}; {_REMEDY}") from None
