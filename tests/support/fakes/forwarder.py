"""A TCP port forward on loopback that can act as a firewall or as a NAT that loses its state."""

import asyncio
from contextlib import suppress
from typing import Literal, Self

from dynamo.toolkit.process.listening import Acceptor
from dynamo.wire import Hello, HelloDecoder
from dynamo.wire.handshake import HELLO_BYTES_MAX

Policy = Literal["pass", "refuse", "drop"]


class Forwarder:
    """Forwards `port` to `target`. `policy` applies to new connections from outside the cluster."""

    def __init__(self, target: int, policy: Policy = "pass") -> None:
        self.target, self.policy, self.port = target, policy, 0
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._generation = {"inside": 0, "outside": 0}

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        await Acceptor([self._server]).stop()
        self.reset()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    @property
    def seed(self) -> str:
        return f"127.0.0.1:{self.port}"

    def forget(self, origin: Literal["inside", "outside"]) -> None:
        """Silently drop everything on the existing connections of this origin."""
        self._generation[origin] += 1

    def reset(self) -> None:
        """Close every connection."""
        for writer in self._writers:
            writer.transport.abort()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        self._tasks.append(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first = await reader.read(HELLO_BYTES_MAX)
        hello = HelloDecoder().feed(first)
        # Everything comes from 127.0.0.1, but only nodes name the node that they expect.
        origin = "inside" if isinstance(hello, Hello) and hello.expects else "outside"
        if origin == "outside" and self.policy != "pass":
            if self.policy == "refuse":
                writer.transport.abort()
            return
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.target)
        except OSError:
            writer.transport.abort()
            return
        self._writers.append(far_writer)
        far_writer.write(first)
        await asyncio.gather(
            self._copy(reader, far_writer, origin), self._copy(far_reader, writer, origin)
        )

    async def _copy(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, origin: str
    ) -> None:
        generation = self._generation[origin]
        with suppress(OSError):
            while data := await source.read(1 << 16):
                if generation == self._generation[origin]:
                    sink.write(data)
        if generation == self._generation[origin]:
            sink.close()
