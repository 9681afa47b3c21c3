"""Open and stop the node of an embedded store, whether a thread or a process runs it."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import structlog

from dynamo.config import ConfigError, NodeConfig
from dynamo.errors import CorruptData, InvalidRequest, StorageFailed
from dynamo.ports import DISK_FULL
from dynamo.storage.engine import SEGMENTS_MAX
from dynamo.wire import LinkSet
from dynamo_node.embedded.directory import open_directory, require_one_member
from dynamo_node.recovery.plan import load_plan
from dynamo_node.recovery.quarantine import list_stores
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.engines import choose_reserve_bytes
from dynamo_node.runtime.node import Node

POLL_S = 0.005
CATCH_UP_S = 30.0
"""How long opening waits for the work that a crash or a recovery has left."""

log = structlog.get_logger()


class EmbeddedNode:
    """One run of a directory's node."""

    def __init__(self, directory: Path, partitions: int) -> None:
        self._directory, self._partitions = directory, partitions
        self._accepting: set[asyncio.Task[None]] = set()
        self.failure: BaseException | None = None
        """Set before a failed node closes its links."""

    async def run(self, serve: Callable[[Node], Awaitable[None]], *, is_locked: bool) -> None:
        """Run until `serve` returns, which it must when the node fails. Raises that failure."""
        opening = open_directory(self._directory, is_locked=is_locked, partitions=self._partitions)
        with opening as (directory, config):
            me = config.nodes[0]
            async with running_node(
                config,
                me.name,
                bootstrap=directory.needs_bootstrap(me.name),
                has_small_log=True,
                embed=self._take_links,
            ) as node:
                directory.mark_bootstrapped(me.name)
                refusal = await self._prepare(node, Path(me.data))
                if refusal is None:
                    if node.engine.refusal() == DISK_FULL:
                        _explain_reserve(me, directory.config_file)
                    await serve(node)
                    if (upkeep := node.transactions.upkeep) and not node.failed.done():
                        await upkeep.catch_up()
                self.failure = refusal or (node.failed.exception() if node.failed.done() else None)
                if self._accepting:
                    await asyncio.wait(self._accepting)
        if self.failure is not None:
            raise self.failure

    def accept(self, connected: socket.socket) -> None:
        """Serve a client's socket. Call it on the node's loop."""
        task = asyncio.create_task(self._links.accept(connected))
        self._accepting.add(task)
        task.add_done_callback(self._accepting.discard)

    def _take_links(self, links: LinkSet) -> None:
        self._links = links

    async def _prepare(self, node: Node, data: Path) -> BaseException | None:
        """Wait until the node can serve, or return why it cannot."""
        try:
            require_one_member(self._directory, node.core.topology.members)
        except InvalidRequest as error:
            return error
        is_recovering = load_plan(data) is not None
        if node.kernel.missing_partitions() or (list_stores(data) and not is_recovering):
            return CorruptData(
                f"the store in {self._directory} is damaged; salvage it with "
                f"`dynamo-node recover {self._directory}`, or restore a backup into a new directory"
            )

        def is_behind() -> bool:
            # Each crash leaves a log segment, and a short-lived program would never finish the
            # checkpoint that removes them.
            has_long_log = node.engine.figures().log_segments > SEGMENTS_MAX
            is_reinstating = is_recovering and bool(list_stores(data))
            return (has_long_log or is_reinstating) and node.engine.refusal() is None

        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while is_behind() and not node.failed.done():
                    await asyncio.sleep(POLL_S)
        return node.failed.exception() if node.failed.done() else None


def _explain_reserve(me: NodeConfig, config_file: Path) -> None:
    """On a small volume, a put's `disk full` misleads, because the disk may be nearly empty."""
    log.warning(
        f"puts are refused unless {choose_reserve_bytes(me) >> 20} MiB are free; make room, or "
        f"lower disk_reserve_bytes in the limits of {me.name} in {config_file}"
    )


def translate_error(error: BaseException, directory: Path) -> BaseException:
    """Replace the errors of the `dynamo-node` command with those of the client."""
    if isinstance(error, ConfigError | CannotStart):
        return InvalidRequest(f"cannot open {directory}: {error}")
    if isinstance(error, OSError):
        return StorageFailed(f"cannot use {directory}: {error}")
    return error
