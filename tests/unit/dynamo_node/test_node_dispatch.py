"""How a node passes the messages of a frame to its core."""

from dataclasses import replace
from types import SimpleNamespace

from dynamo.config import builtin
from dynamo.messages.events import MESSAGES_AT_ONCE_MAX
from dynamo.messages.kv import REPLICA_GET
from dynamo.model.keys import item_key
from dynamo.model.types import PartitionId, TableId
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.toolkit.process.ports import reserve_port
from dynamo_node.runtime.assembly import running_node


class PeerLink:
    tag, age_ms, is_open, decoder = "n2", 0, True, SimpleNamespace(size=1000)


async def test_a_peers_small_frame_of_many_reads_is_handled_in_parts(monkeypatch) -> None:
    """A read of 20 bytes can have a response of a megabyte."""
    base = builtin(1)
    config = replace(
        base, nodes=(replace(base.nodes[0], port=reserve_port(), durability="memory"),)
    )
    read = REPLICA_GET, 1, item_key(PartitionId(0), TableId(1), b"k", b""), None
    counts = []
    async with running_node(config, "n1", bootstrap=True, engine=MemoryEngine()) as node:
        with monkeypatch.context() as patch:
            patch.setattr(node, "_process", lambda event, *_: counts.append(len(event.messages)))
            node.received(PeerLink(), [read] * (MESSAGES_AT_ONCE_MAX + 1))
    assert counts == [MESSAGES_AT_ONCE_MAX, 1]
