"""dynamo-kv itself, by the same driver."""

from contextlib import AsyncExitStack
from importlib.metadata import version

from dynamo_bench.chaos.nodes import STRICT
from dynamo_bench.harness.contexts import Kept
from dynamo_bench.other_stores.peer import SERVERS, Peer, Wanted
from dynamo_bench.paper.clusters import started
from dynamo_client import RAW, connect


async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
    """Raises CannotMeasure."""
    nodes = await started(stack, wanted.directory, SERVERS)
    database = await stack.enter_async_context(connect(*nodes.seeds))
    table = database.table(STRICT, codec=RAW)
    return Peer(
        name=f"dynamo-kv {version('dynamo-kv')}",
        writes="two of three nodes have it on disk",
        reads="two of three nodes",
        chosen="a strict table: no node stands in for an owner, as none does in the others",
        get=table.get,
        put=Kept(table).put,
    )
