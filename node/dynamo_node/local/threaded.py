"""A `LocalCluster` on a background thread, for tests that block or run event loops of their own."""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from typing import Any, Self

from dynamo.config import ClusterConfig
from dynamo_node.config.loader import load
from dynamo_node.local.cluster import LocalCluster


class ThreadedCluster:
    """Runs the nodes for the duration of a `with` block."""

    def __init__(
        self,
        nodes: int = 3,
        path: str | Path | None = None,
        config: ClusterConfig | Path | None = None,
        *,
        secure: bool = False,
    ) -> None:
        """Take the arguments of `LocalCluster`; `config` may also be a file. Raises ConfigError."""
        loaded = load(config) if isinstance(config, Path) else config
        self._cluster = LocalCluster(nodes, path, loaded, secure=secure)
        self.tls = self._cluster.tls
        """The `tls` argument of `connect`."""
        self._started: Future[None] = Future()
        self._stopping = asyncio.Event()
        self._thread = Thread(target=self._run, name="dynamo-cluster", daemon=True)

    @property
    def seeds(self) -> str:
        """Comma-separated node addresses, for `connect`."""
        return self._cluster.seeds

    @property
    def names(self) -> list[str]:
        """The nodes' names."""
        return self._cluster.names

    def __enter__(self) -> Self:
        self._thread.start()
        self._started.result()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join()

    def stop(self, name: str) -> None:
        """Drain and stop one node."""
        self._wait(self._cluster.stop(name))

    def start(self, name: str) -> None:
        """Restart a stopped node and wait until it is serving."""
        self._wait(self._cluster.start(name))

    def _wait(self, coroutine: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as error:
            if self._started.done():
                raise
            self._started.set_exception(error)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        async with self._cluster:
            self._started.set_result(None)
            await self._stopping.wait()
