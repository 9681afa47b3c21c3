"""What `up` tells people and scripts: addresses, the first commands to try, the ready file."""

import json
import os
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rich.text import Text

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.terminal.console import SafeConsole
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.runtime.directory import CannotStart, write_atomically

_COLOURS = ("cyan", "magenta", "green", "yellow", "blue", "red")
_DEFAULT_SEED = "127.0.0.1:7400"


class StatusReporter:
    """The `Audience` of a terminal; plain text where there is none."""

    def __init__(
        self, config: ClusterConfig, directory: ClusterDirectory, ready_file: Path | None
    ) -> None:
        self._config = config
        self._directory = directory
        self._ready_file = ready_file.absolute() if ready_file else None
        self._out = SafeConsole(soft_wrap=True)
        self._err = SafeConsole(stderr=True, soft_wrap=True)
        names = [str(node.name) for node in config.nodes]
        self._width = max(len(name) for name in names)
        self._colour: dict[str, str] = {
            name: _COLOURS[i % len(_COLOURS)] for i, name in enumerate(names)
        }
        self._announced = False
        self._members: Mapping[str, str] = {}
        """Of the cluster, as the last node that began to serve knows them; not all are ours."""
        self._left: set[str] = set()

    def prepare(self) -> None:
        """Remove what an earlier run left. Raises CannotStart if it could not be written."""
        if self._ready_file is None:
            return
        if not self._ready_file.parent.is_dir():
            raise CannotStart(f"--ready-file: {self._ready_file.parent} is no directory")
        self.withdraw()

    def withdraw(self) -> None:
        """The cluster is no longer ready."""
        if self._ready_file is not None:
            self._ready_file.unlink(missing_ok=True)

    def say(self, text: str) -> None:
        """A sentence of `up` itself, on stderr."""
        self._err.print(Text(f"dynamo-node up: {text}"))

    def line(self, name: str, text: str) -> None:
        """A node's line, with its name before it, on stderr."""
        prefix = (f"{name:<{self._width}} | ", self._colour[name])
        self._err.print(Text.assemble(prefix, Text.from_ansi(text)))

    def serves(self, node: NodeConfig, members: Mapping[str, str]) -> None:
        """A founder that has served is a founder no more."""
        self._members = members
        self._directory.has_served(node.name)
        if self._announced:
            self.say(f"{node.name} serves again")

    def has_left(self, node: NodeConfig) -> None:
        """Say so, and how it comes back."""
        self._left.add(node.name)
        seeds = [other.seed for other in self._ours()]
        again = f"{_program('dynamo-node')} run --config {_shown(self._directory.config_file)}"
        self.say(
            f"{node.name} has left the cluster and stays stopped; to have it back as a new member: "
            f"{again} --name {node.name} --join {','.join(seeds) or 'HOST:PORT'}"
        )

    def all_serve(self, pids: dict[str, int]) -> None:
        """Write the ready file, each time with the present pids; greet once."""
        if self._ready_file is not None:
            write_atomically(self._ready_file, json.dumps(self.facts(pids), indent=2) + "\n")
        if not self._announced:
            self._announced = True
            self._greet()

    def facts(self, pids: dict[str, int]) -> dict[str, Any]:
        """The ready file's object, of the nodes that serve."""
        nodes = [node for node in self._config.nodes if node.name in pids]
        return {
            "cluster": self._config.name,
            "id": self._config.id,
            "pid": os.getpid(),
            "seeds": [node.seed for node in nodes],
            "nodes": [
                {
                    "name": node.name,
                    "address": node.address,
                    "port": node.port,
                    "grpc_port": node.grpc_port,
                    "metrics_port": node.metrics_port,
                    "pid": pids[node.name],
                    "data": node.data,
                }
                for node in nodes
            ],
        }

    def _greet(self) -> None:
        config, say = self._config, self._out.print
        say(Text(f"cluster {config.name} serves; its data is in {self._directory.path}", "bold"))
        for node in self._ours():
            grpc, metrics = node.place(node.grpc_port), node.place(node.metrics_port)
            colour = self._colour[node.name]
            say(
                Text.assemble((f"  {node.name:<{self._width}}", colour), f"  {node.seed}"),
                Text(f"  gRPC {grpc}  metrics http://{metrics}/metrics", "dim"),
                sep="",
            )
        self._greet_changed()
        if config.tables:
            table = config.tables[0].name
            say(Text.assemble("try  ", (f"{self._command()} put {table} alice 'a book'", "bold")))
            say(Text.assemble("     ", (f"{self._command()} get {table} alice", "bold")))
        say(Text("Ctrl-C stops it."))

    def _greet_changed(self) -> None:
        """Who has joined or left since the cluster was founded; `up` starts its founders only."""
        founders = [node.name for node in self._config.nodes]
        for name, seed in self._members.items():
            if name not in founders:
                how = f"joined later; started by its own `dynamo-node run --name {name} --join …`"
                self._out.print(Text(f"  {name:<{self._width}}  {seed}  {how}"))
        ours = [node.name for node in self._ours()]
        if left := [name for name in ours if self._members and name not in self._members]:
            self._out.print(Text(f"  {', '.join(left)}: no longer a member, keeps no data"))

    def _command(self) -> str:
        """`dynamo`, and where the cluster is."""
        command, seed = _program("dynamo"), self._ours()[0].seed
        return command if seed == _DEFAULT_SEED else f"{command} --seeds {seed}"

    def _ours(self) -> list[NodeConfig]:
        """Those that `up` runs."""
        return [node for node in self._config.nodes if node.name not in self._left]


def _program(name: str) -> str:
    """A command of ours as this shell would find it."""
    beside = Path(sys.executable).with_name(name)
    return name if shutil.which(name) or not beside.exists() else _shown(beside)


def _shown(path: Path) -> str:
    """A path as short as it can be said here."""
    here = Path.cwd()
    return str(path.relative_to(here) if path.is_relative_to(here) else path)
