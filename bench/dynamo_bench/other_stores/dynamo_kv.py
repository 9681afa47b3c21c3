"""Adapter that starts a three-node dynamo-kv cluster."""

from contextlib import AsyncExitStack
from importlib.metadata import version

from dynamo_bench.chaos.nodes import STRICT
from dynamo_bench.harness.contexts import ContextCache
from dynamo_bench.other_stores.adapter import SERVERS, AdapterOptions, StoreAdapter
from dynamo_bench.paper.clusters import start_cluster
from dynamo_client import RAW, connect


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    nodes = await start_cluster(stack, options.directory, SERVERS)
    database = await stack.enter_async_context(connect(*nodes.seeds))
    table = database.table(STRICT, codec=RAW)
    return StoreAdapter(
        name=f"dynamo-kv {version('dynamo-kv')}",
        writes="two of three nodes have it on disk",
        reads="two of three nodes",
        chosen="a strict table: the other stores have no fallback nodes either",
        get=table.get,
        put=ContextCache(table).put,
    )
