"""`dynamo-node up`: run a cluster on this machine, with one process per node."""

import asyncio
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from dynamo.config import ClusterConfig
from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.programs import SocketProgram
from dynamo.toolkit.process.restarts import RestartPolicy
from dynamo.toolkit.process.signals import StopSignalHandler
from dynamo.toolkit.process.spares import NODE_MODULES, fork_spares
from dynamo.toolkit.process.streams import protect_standard_streams
from dynamo.toolkit.process.supervisor import Supervisor
from dynamo_node.local import dynamodb
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.local.overrides import fit_to_directory
from dynamo_node.local.ports import require_free
from dynamo_node.local.reporter import StatusReporter
from dynamo_node.network.exposure import check_exposure
from dynamo_node.runtime.directory import HasLeft


@dataclass(frozen=True)
class UpOptions:
    """The options of `dynamo-node up`."""

    config: ClusterConfig
    data: Path
    ready_file: Path | None = None
    restart: bool = True
    verbose: bool = False
    dynamodb_port: int | None = None
    cors_origins: tuple[str, ...] = ()
    grow: bool = False
    quiet: bool = False
    config_file: Path | None = None
    """The file that `config` was read from."""
    allows_unauthenticated: bool = False


def up(options: UpOptions) -> int:
    """Run until a stop signal and return the exit status. Raises ConfigError, CannotStart."""
    protect_standard_streams()
    requested, file, overrides = options.config, options.config_file, None
    if file is not None:
        requested, overrides = fit_to_directory(requested, file, options.data, grows=options.grow)
    resolved = _resolve_workers(requested)
    directory = ClusterDirectory(options.data)
    nodes: dict[str, Sequence[str]] = {node.name: () for node in requested.nodes}
    with fork_spares(nodes, NODE_MODULES), directory.lock():
        require_free(resolved.nodes)
        if options.dynamodb_port is not None:
            dynamodb.check_port(options.dynamodb_port, resolved)
        config = directory.adopt(
            requested, encrypts_new=options.dynamodb_port is not None, grows=options.grow
        )
        if not options.allows_unauthenticated:  # Each node would refuse, and be restarted.
            for node in config.nodes:
                check_exposure(config.security, node, allows_unauthenticated=False)
        reporter = StatusReporter(config, directory, options.ready_file, overrides)
        reporter.prepare()
        try:
            return asyncio.run(_supervise(config, directory, reporter, options))
        finally:
            reporter.remove_ready_file()


def _resolve_workers(config: ClusterConfig) -> ClusterConfig:
    """Replace `auto` as the nodes will. Raises ConfigError if their ports then overlap."""
    if all(node.workers != "auto" for node in config.nodes):
        return config
    from dynamo_node.runtime.run import count_auto_workers  # slow to import

    nodes = (
        replace(at, workers=count_auto_workers(at.limits)) if at.workers == "auto" else at
        for at in config.nodes
    )
    return replace(config, nodes=tuple(nodes))


async def _supervise(
    config: ClusterConfig,
    directory: ClusterDirectory,
    reporter: StatusReporter,
    options: UpOptions,
) -> int:
    seeds = ",".join(node.seed for node in config.nodes if node.name not in directory.added)
    is_quiet = not options.verbose and (options.quiet or sys.stderr.isatty())
    level = "warning" if is_quiet else "info"
    shared = ["--log-level", level]
    if options.allows_unauthenticated:
        shared.append("--allow-unauthenticated")
    programs = [
        SocketProgram(node.name, partial(_command, directory, shared, node.name, seeds))
        for node in config.nodes
    ]
    stages = [programs]
    if options.dynamodb_port is not None:
        port, origins = options.dynamodb_port, options.cors_origins
        command = partial(dynamodb.build_command, config, directory.path, port, origins)
        stages.append([SocketProgram(dynamodb.PROGRAM, command)])
    policy = RestartPolicy() if options.restart else None
    supervisor = Supervisor(stages, reporter, policy, retired_status=HasLeft.status)
    StopSignalHandler(supervisor.stop, reporter.on_stopping).install()
    return await supervisor.run(on_stage_ready=partial(_finish_growth, config, directory, reporter))


async def _finish_growth(
    config: ClusterConfig, directory: ClusterDirectory, reporter: StatusReporter, stage: int
) -> None:
    if directory.added:
        from dynamo_node.local.growth import grow  # slow to import

        await grow(config, directory, reporter.print_status)
        directory.mark_grown()
        reporter.on_grown()


def _command(
    directory: ClusterDirectory, shared: Sequence[str], name: str, seeds: str, readiness_fd: int
) -> Sequence[str]:
    """Build the command for one start of a node."""
    options = ["--config", str(directory.config_file), "--name", name]
    options += ["--lifeline-fd", str(readiness_fd)]
    options += ["--log-format", "text" if sys.stderr.isatty() else "json"]
    options += shared
    if directory.needs_bootstrap(name):
        options.append("--bootstrap")
    elif name in directory.added:
        options += ["--auto", "--join", seeds]
    return python_command("dynamo_node", "run", *options)
