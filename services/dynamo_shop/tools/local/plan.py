"""The processes, ports and files of a local shop.

PORT       all services                  DIR/run (ready files)
PORT+1     card vault                    DIR/vault.key
PORT+2     payment provider              DIR/provider.ledger
PORT+3     mail sink                     DIR/mails
PORT+4 …   services named by --apart
PORT+10    gateway (HTTP)                DIR/staff.password
PORT-100 … metrics of the above, except the sink
PORT-97    SMS and push sink             DIR/webhooks, DIR/webhook.key
PORT-500 … store nodes                   DIR/store
PORT-400 … their gRPC ports; PORT-300 … their metrics

A shop on a running cluster has no store nodes. DIR/seeds names that cluster.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.programs import Program
from dynamo_client import Tls
from dynamo_shop.services.registry import SERVICES

HOST, DEFAULT_PORT = "127.0.0.1", 7900
DEFAULT_DIRECTORY = Path("shop-data")
NODES = 3
"""Per region."""
APART_MAX = 6
"""Services with a process of their own."""
_FIRST_NODE, _GROUPS = -500, (0, 100, 200)
_METRICS, _GATEWAY = -100, 10
PORT_MIN, PORT_MAX = 1024 - _FIRST_NODE, 65_535 - _GATEWAY

EXCHANGE_INTERVAL_MS = 30_000
"""Of a store without regions. Anti-entropy and its sweeps are much of an idle shop's CPU time."""


class ShopLayout(NamedTuple):
    """Derives every address and path from a base port and a data directory."""

    port: int
    directory: Path
    """An absolute path."""
    apart: tuple[str, ...] = ()
    """Services whose traffic is routed to a separate process."""
    secure: bool = False
    mail_server: str | None = None
    """Gets the emails instead of the sink."""
    regions: tuple[str, ...] = ()
    """The store's regions, in the services' failover order."""
    wan_ms: float | None = None
    seeds: tuple[str, ...] = ()
    """The nodes of a running cluster, which replaces the shop's own store."""

    @property
    def shop(self) -> str:
        return self._address(0)

    @property
    def vault(self) -> str:
        return self._address(1)

    @property
    def provider(self) -> str:
        return self._address(2)

    @property
    def smtp(self) -> str:
        return self._address(3)

    @property
    def gateway(self) -> str:
        return self._address(_GATEWAY)

    @property
    def credentials(self) -> Path:
        return self.directory / "credentials"

    @property
    def store(self) -> Path:
        return self.directory / "store"

    @property
    def store_port(self) -> int:
        return self.port + _FIRST_NODE

    @property
    def store_admin(self) -> Tls:
        """The files that `dynamo-node up --secure` creates for its admin."""
        certs = self.store / "certs"
        return Tls(certs / "ca.crt", certs / "client.root.crt")

    @property
    def staff_password(self) -> Path:
        return self.directory / "staff.password"

    @property
    def nodes(self) -> Sequence[str]:
        own = [self._address(_FIRST_NODE + node) for node in range(len(self.node_names))]
        return self.seeds or own

    @property
    def node_names(self) -> Sequence[str]:
        """The shop's own nodes, as `dynamo-node up` names them."""
        if self.seeds:
            return []
        stems = [f"{name}-" if name[-1].isdigit() else name for name in self.regions] or ["n"]
        return [f"{stem}{node + 1}" for stem in stems for node in range(NODES)]

    @property
    def regions_file(self) -> Path:
        return self.directory / "regions"

    @property
    def seeds_file(self) -> Path:
        return self.directory / "seeds"

    @property
    def vault_key(self) -> Path:
        return self.directory / "vault.key"

    @property
    def mails(self) -> Path:
        return self.directory / "mails"

    @property
    def webhook_sink(self) -> str:
        return self._address(_METRICS + 3)

    @property
    def webhooks(self) -> Path:
        return self.directory / "webhooks"

    @property
    def run(self) -> Path:
        """The directory of ready files."""
        return self.directory / "run"

    def apart_at(self, name: str) -> str:
        """Return the address of a service's separate process."""
        return self._address(4 + self.apart.index(name))

    def metrics(self) -> dict[str, str]:
        """Return each process's metrics address."""
        own = {"shop": 0, "vault": 1, "provider": 2, "gateway": _GATEWAY}
        own |= {name: 4 + index for index, name in enumerate(self.apart)}
        nodes = {
            name: self._address(_FIRST_NODE + _GROUPS[2] + node)
            for node, name in enumerate(self.node_names)
        }
        return {name: self._address(_METRICS + offset) for name, offset in own.items()} | nodes

    def describe_nodes(self) -> dict[str, dict[str, object]]:
        """Return the `nodes` of the store's cluster.yml."""
        offsets = dict(zip(("port", "grpc_port", "metrics_port"), _GROUPS, strict=True))
        return {
            name: {
                "address": HOST,
                "data": str(self.store / name),
                **{field: port + offset for field, offset in offsets.items()},
            }
            for port, name in enumerate(self.node_names, self.store_port)
        }

    def ports(self) -> Iterator[int]:
        """Yield every port that must be free."""
        for first in (self.port, self.port + _METRICS):
            yield from range(first, first + 4 + len(self.apart))
            yield first + _GATEWAY
        for group in _GROUPS:
            yield from range(first := self.port + _FIRST_NODE + group, first + len(self.node_names))

    def stages(self) -> list[list[Program]]:
        """Return the processes in startup stages; each depends on the previous one."""
        notify = self.apart_at("payment") if "payment" in self.apart else self.shop
        return [
            [
                *([] if self.seeds else [self.build_store()]),
                self._program("provider", self.provider, *self._ledger(), "--notify", notify),
                self._program(
                    "sink", self.smtp, "--directory", str(self.mails), *self._webhook_sink()
                ),
            ],
            [
                self._program("vault", self.vault, *self._seeds(), *self._key()),
                self._services("shop", self.shop),
                *(self._services(name, self.apart_at(name), name) for name in self.apart),
            ],
            [self._gateway()],
        ]

    def _address(self, offset: int) -> str:
        return f"{HOST}:{self.port + offset}"

    def _seeds(self) -> Sequence[str]:
        return "--seeds", ",".join(self.nodes), *self._regions()

    def _regions(self) -> Sequence[str]:
        return ("--regions", ",".join(self.regions)) if self.regions else ()

    def _key(self) -> Sequence[str]:
        return "--key-file", str(self.vault_key)

    def _webhook_key(self) -> Sequence[str]:
        return "--webhook-key", str(self.directory / "webhook.key")

    def _webhook_sink(self) -> Sequence[str]:
        port, saved = self.webhook_sink.rpartition(":")[2], str(self.webhooks)
        return "--webhook-port", port, "--webhook-directory", saved, *self._webhook_key()

    def _ledger(self) -> Sequence[str]:
        return "--ledger", str(self.directory / "provider.ledger")

    def build_store(self, config: Path | None = None) -> Program:
        """Build the `dynamo-node up` command, which supervises its own nodes."""
        ready = self.run / "store.json"
        options = ["--data", str(self.store), "--ready-file", str(ready)]
        builtin = ["--nodes", str(NODES), "--port", str(self.store_port)]
        options += ["--config", str(config)] if config else builtin
        options += ["--secure"] if self.secure else []
        options += self._regions() or ["--exchange-interval-ms", str(EXCHANGE_INTERVAL_MS)]
        options += [] if self.wan_ms is None else ["--wan-ms", str(self.wan_ms)]
        return Program("store", python_command("dynamo_node", "up", *options), ready)

    def _services(self, program: str, address: str, *names: str) -> Program:
        """Build a `serve` command with its peer addresses."""
        peers = {
            "vault": self.vault,
            "provider": self.provider,
            "smtp": self.mail_server or self.smtp,
        }
        if names:
            peers |= {name: self.shop for name in SERVICES if name not in names}
        peers |= {name: self.apart_at(name) for name in self.apart if name not in names}
        peer_flags = [word for name, at in peers.items() for word in ("--peer", f"{name}={at}")]
        options = [*self._seeds(), "--simulate-carrier", *peer_flags, *self._webhook_key()]
        for channel in ("sms", "push"):
            options += (f"--{channel}-webhook", f"http://{self.webhook_sink}/{channel}")
        options += ["--public-url", os.environ.get("DYNAMO_PUBLIC_URL") or f"http://{self.gateway}"]
        options += ["--search-index", str(self.directory / "search" / program)]
        return self._program("serve", address, *names, *options, program=program)

    def _gateway(self) -> Program:
        peers = [
            word for name in self.apart for word in ("--peer", f"{name}={self.apart_at(name)}")
        ]
        return self._program("gateway", self.gateway, "--address", self.shop, *peers)

    def _program(self, command: str, address: str, *options: str, program: str = "") -> Program:
        name = program or command
        ready = self.run / f"{name}.json"
        listen_flags = ("--port", address.rpartition(":")[2], "--ready-file", str(ready))
        if metrics := self.metrics().get(name):
            options += ("--metrics-port", metrics.rpartition(":")[2])
        return Program(name, python_command("dynamo_shop", command, *options, *listen_flags), ready)
