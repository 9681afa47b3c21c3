"""What a shop on this machine consists of: its processes, and where they and their data are.

PORT       all services                      DIR/run        who runs, as ready files
PORT+1     the card vault                    DIR/vault.key
PORT+2     the payment provider              DIR/provider.ledger
PORT+3     the mail sink                     DIR/mails
PORT+4 …   services that also run apart
PORT-100 … metrics of each but the sink
PORT-500 … the store, -400 … its gRPC,       DIR/store
           -300 … its metrics
"""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from dynamo_shop.services import SERVICES

HOST, USUAL_PORT = "127.0.0.1", 7900
USUAL_DIRECTORY = Path("shop-data")
NODES = 3
APART_MAX = 6
"""Services with a process of their own."""
_FIRST_NODE, _GROUPS = -500, (0, 100, 200)
_METRICS = -100
PORT_MIN, PORT_MAX = 1024 - _FIRST_NODE, 65_535 - 4 - APART_MAX


class Program(NamedTuple):
    """A process that is kept alive."""

    name: str
    command: Sequence[str]
    ready_file: Path
    """It is there, with the process's id, while the process serves."""


class Plan(NamedTuple):
    """One shop."""

    port: int
    directory: Path
    """Absolute."""
    apart: tuple[str, ...] = ()
    """Services that also have a process of their own, which the others use."""

    @property
    def shop(self) -> str:
        """Where all services are."""
        return self._at(0)

    @property
    def vault(self) -> str:
        """Where cards become tokens."""
        return self._at(1)

    @property
    def provider(self) -> str:
        """Where money is moved."""
        return self._at(2)

    @property
    def smtp(self) -> str:
        """Where mails go."""
        return self._at(3)

    @property
    def nodes(self) -> Sequence[str]:
        """The store."""
        return [self._at(_FIRST_NODE + node) for node in range(NODES)]

    @property
    def mails(self) -> Path:
        """What customers would have got."""
        return self.directory / "mails"

    @property
    def run(self) -> Path:
        """The ready files of all processes."""
        return self.directory / "run"

    def apart_at(self, name: str) -> str:
        """Where a service's own process is."""
        return self._at(4 + self.apart.index(name))

    def metrics(self) -> dict[str, str]:
        """Where Prometheus finds each process."""
        own = {"shop": 0, "vault": 1, "provider": 2}
        own |= {name: 4 + place for place, name in enumerate(self.apart)}
        nodes = {f"n{node + 1}": self._at(_FIRST_NODE + _GROUPS[2] + node) for node in range(NODES)}
        return {name: self._at(_METRICS + offset) for name, offset in own.items()} | nodes

    def ports(self) -> Iterator[int]:
        """All that must be free."""
        for first in (self.port, self.port + _METRICS):
            yield from range(first, first + 4 + len(self.apart))
        for group in _GROUPS:
            yield from range(first := self.port + _FIRST_NODE + group, first + NODES)

    def stages(self) -> list[list[Program]]:
        """All processes; those of a stage need those before it."""
        notify = self.apart_at("payment") if "payment" in self.apart else self.shop
        return [
            [
                self._store(),
                self._program("provider", self.provider, *self._ledger(), "--notify", notify),
                self._program("sink", self.smtp, "--directory", str(self.mails)),
            ],
            [
                self._program("vault", self.vault, *self._seeds(), *self._key()),
                self._services("shop", self.shop),
                *(self._services(name, self.apart_at(name), name) for name in self.apart),
            ],
        ]

    def _at(self, offset: int) -> str:
        return f"{HOST}:{self.port + offset}"

    def _seeds(self) -> Sequence[str]:
        return "--seeds", ",".join(self.nodes)

    def _key(self) -> Sequence[str]:
        return "--key-file", str(self.directory / "vault.key")

    def _ledger(self) -> Sequence[str]:
        return "--ledger", str(self.directory / "provider.ledger")

    def _store(self) -> Program:
        """It keeps its nodes alive itself."""
        ready = self.run / "store.json"
        options = ["--data", str(self.directory / "store"), "--nodes", str(NODES)]
        options += ["--port", str(self.port + _FIRST_NODE), "--ready-file", str(ready)]
        return Program("store", _python("dynamo_node", "up", *options), ready)

    def _services(self, program: str, address: str, *names: str) -> Program:
        """`serve`, which finds the others where they are."""
        peers = {"vault": self.vault, "provider": self.provider, "smtp": self.smtp}
        if names:
            peers |= {name: self.shop for name in SERVICES if name not in names}
        peers |= {name: self.apart_at(name) for name in self.apart if name not in names}
        said = [word for name, at in peers.items() for word in ("--peer", f"{name}={at}")]
        return self._program("serve", address, *names, *self._seeds(), *said, program=program)

    def _program(self, command: str, address: str, *options: str, program: str = "") -> Program:
        name = program or command
        ready = self.run / f"{name}.json"
        place = ("--port", address.rpartition(":")[2], "--ready-file", str(ready))
        if metrics := self.metrics().get(name):
            options += ("--metrics-port", metrics.rpartition(":")[2])
        return Program(name, _python("dynamo_shop", command, *options, *place), ready)


def _python(module: str, *arguments: str) -> Sequence[str]:
    return (sys.executable, "-P", "-m", module, *arguments)
