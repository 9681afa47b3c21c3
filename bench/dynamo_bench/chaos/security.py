"""The secrets of a chaos run with `--secure`."""

import asyncio
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from dynamo.config import NodeConfig, builtin
from dynamo.model.types import NodeId
from dynamo.wire.tls import CertificateIdentity, Credentials
from dynamo_node.certificates import CertificateDirectory
from dynamo_node.config.renderer import nested_settings
from dynamo_node.local.secure import certificate_path, create_secrets, secure_config
from dynamo_node.network.tls import NodeCredentials, NodeTls

CLIENT_VARIABLES = ("DYNAMO_TLS_CA", "DYNAMO_TLS_CERT", "DYNAMO_TLS_KEY", "DYNAMO_ACCESS_KEY")


class ClusterSecrets:
    """Creates what `dynamo-node up --secure` would, and lets the proxy stand in for either side."""

    def __init__(self, directory: Path, names: Sequence[str]) -> None:
        nodes = [NodeConfig(NodeId(name), 1 + number) for number, name in enumerate(names)]
        config = secure_config(replace(builtin(), nodes=tuple(nodes)), directory)
        create_secrets(config, directory)
        self.settings: dict[str, Any] = nested_settings(config.security)
        """The `security` section of cluster.yml."""
        self.root = CertificateDirectory(certificate_path(directory)).client_files()
        self.client = Credentials(self.root)
        self._nodes = {name: NodeTls(NodeCredentials(config.security, name)) for name in names}

    def accept_as(self, node: str, protocol: asyncio.Protocol) -> asyncio.Protocol:
        """Wrap the protocol of a connection that was meant for `node`."""
        return self._nodes[node].accept(protocol, "native")

    def dial_as(
        self, caller: CertificateIdentity | None, protocol: asyncio.Protocol
    ) -> asyncio.Protocol:
        """Wrap a protocol so that it presents the caller's certificate."""
        if caller is not None and caller.role == "node":
            return self._nodes[caller.name].credentials.dial(protocol)
        return self.client.dial(protocol)


@contextmanager
def client_environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Replace the shell's client credentials, for this process and those that it starts."""
    saved = {name: os.environ.pop(name) for name in CLIENT_VARIABLES if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(saved)
