"""What `make fuzz` runs. Each target takes arbitrary bytes and raises only if it has found a bug.

An input's first byte sets the size of the reads in which the rest arrives. If it is odd, the node
also checks permissions and opens trace envelopes. No target has a network connection: a fuzzed
handshake can announce any address, so the node must never dial.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from fakes.memory_transport import MemoryTransport

from dynamo.config import SecurityConfig, TlsConfig, builtin
from dynamo.errors import ProtocolViolation
from dynamo.kernel.handshake import RolledBack
from dynamo.kernel.node_core import build_initial_topology
from dynamo.messages.registry import parse
from dynamo.metrics import Metrics
from dynamo.testing.cluster.node import stub_runtime
from dynamo.wire import (
    Callbacks,
    FrameDecoder,
    Hello,
    HelloDecoder,
    Link,
    LinkLimits,
    Message,
    Refusal,
    agree,
    encode_hello,
)
from dynamo_node.network.discovery import Discovery
from dynamo_node.observability.tracing import NodeTracer
from dynamo_node.runtime.assembly import Origin, _open_core, build_initial_ring
from dynamo_node.runtime.changed_settings import SettingsCheck
from dynamo_node.runtime.engines import open_store
from dynamo_node.runtime.node import Node

_BUILTIN = builtin(3)
CONFIG = replace(
    _BUILTIN,
    partitions=16,
    nodes=tuple(replace(node, durability="memory") for node in _BUILTIN.nodes),
)
_GUARDED = replace(CONFIG, security=SecurityConfig(tls=TlsConfig(), authorization="permissive"))
_ORIGIN = Origin(build_initial_topology(build_initial_ring(CONFIG), CONFIG))
NODE_HELLO = Hello("node", "n1", CONFIG.fingerprint(), incarnation="a", boot=1, durability="fsync")
CLIENT_HELLO = Hello("client", "test", b"")


def split(data: bytes) -> list[bytes]:
    """Return the reads that an input describes."""
    size = (data[0] if data else 0) or len(data) + 1
    return [data[at : at + size] for at in range(1, len(data), size)]


def fuzz_handshake(data: bytes) -> None:
    """A handshake is decoded or refused, however it is split, and the refusal can be sent."""
    assert _decode_hello(split(data)) == _decode_hello([data[1:]])


def fuzz_frames(data: bytes) -> None:
    """Frames are decoded or refused, however they are split, and so is each of their messages."""
    whole = _decode_frames([data[1:]])
    assert repr(_decode_frames(split(data))) == repr(whole)  # NaN differs from itself
    for message in whole or ():
        with suppress(ProtocolViolation):
            parse(message)


def fuzz_connection(data: bytes) -> None:
    """A node survives any bytes on a new connection, and can still greet a peer afterwards."""
    asyncio.run(_serve(split(data), is_guarded=bool(data and data[0] % 2)))


TARGETS: dict[str, Callable[[bytes], None]] = {
    "handshake": fuzz_handshake,
    "frames": fuzz_frames,
    "connection": fuzz_connection,
}


def _decode_hello(reads: list[bytes]) -> Hello | Refusal | str | None:
    decoder = HelloDecoder()
    try:
        for read in reads:
            if (hello := decoder.feed(read)) is not None:
                if isinstance(hello, Hello):
                    agree(NODE_HELLO, hello)
                return hello
    except ProtocolViolation as error:
        decoder.refusal(str(error))
        return "refused"
    return None


def _decode_frames(reads: list[bytes]) -> list[Message] | None:
    decoder = FrameDecoder()
    try:
        return [message for read in reads for message in decoder.feed(read)]
    except ProtocolViolation:
        return None


async def _find_origin(is_fresh: bool) -> Origin:
    return _ORIGIN


async def _serve(reads: list[bytes], *, is_guarded: bool) -> None:
    errors: list[dict[str, object]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    config, me, metrics = _GUARDED if is_guarded else CONFIG, CONFIG.node("n2"), Metrics()
    opener = partial(open_store, me)
    check = SettingsCheck(config, me.name, None, is_recorded=False)
    store, boot, core, _ = await _open_core(
        config, me, True, opener, _find_origin, None, check, metrics
    )
    stub_runtime(core)
    node = Node(config, core, store, boot, me.name, metrics)
    node.start_commit = lambda: None
    callbacks = Discovery(node).wrap(Callbacks(node.hello, node.opened, node.received, node.lost))
    if is_guarded:
        node.tracer = NodeTracer(node)
        callbacks = node.tracer.wrap(callbacks)
    for stream in (reads, [encode_hello(NODE_HELLO._replace(name="n3"))]):
        transport = MemoryTransport(Link(callbacks, LinkLimits(), dialing=False))
        for read in stream:
            transport.receive(read)
        await asyncio.sleep(0)
        transport.abort()
        await asyncio.sleep(0)
    assert isinstance(HelloDecoder().feed(bytes(transport.sent)), Hello | Refusal)
    store.close()
    if node.failed.done():
        with suppress(RolledBack):  # A member may report that; only TLS keeps others from it.
            node.failed.result()
    assert not errors, errors
