"""An in-process cluster with TLS and authorization, and helpers to connect to it as a user."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from dynamo.config import PRESETS, builtin
from dynamo_client import AccessKey, Database, Tls, connect
from dynamo_node import LocalCluster

TIMEOUT_MS = 15_000


class SecureCluster(LocalCluster):
    root: Database

    def __init__(self, nodes: int = 1, path: Path | None = None) -> None:
        config = replace(builtin(nodes), partitions=16, timing=PRESETS["lan"])
        super().__init__(path=path, config=config, secure=True)
        self.ca_only = Tls(self.client_tls("root").ca)

    def connect(self, login: str | AccessKey, **options: Any) -> Database:
        """Connect with a user's certificate, or with an access key and no certificate."""
        options = {"timeout_ms": TIMEOUT_MS, "connect_timeout_ms": TIMEOUT_MS, **options}
        if isinstance(login, AccessKey):
            return connect(self.seeds, tls=self.ca_only, access_key=login.reveal(), **options)
        return connect(self.seeds, tls=self.client_tls(login), **options)

    async def add_user(self, user: str, *grants: tuple[Any, str, str]) -> AccessKey:
        """Create a user with a role of the same name, and return a key of that user."""
        security = self.root.security
        await security.create_role(user)
        for access, table, prefix in grants:
            await security.grant(user, access, table, prefix=prefix)
        await security.create_user(user, roles=[user])
        return await security.create_key(user)


@asynccontextmanager
async def secure_cluster(nodes: int = 1, path: Path | None = None) -> AsyncIterator[SecureCluster]:
    """Run the cluster, with `root` connected."""
    cluster = SecureCluster(nodes, path)
    async with cluster, cluster.connect("root") as cluster.root:
        yield cluster
