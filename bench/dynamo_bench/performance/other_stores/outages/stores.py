"""Starts each store on five hosts, and opens it in each of the ways that are compared.

The other stores get their best case: their clients contact only the hosts that stay up. Each call
makes one attempt, because the comparison retries all stores alike.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from importlib.metadata import version
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S, import_client, wait_ready
from dynamo_bench.performance.other_stores.redis import REPLICAS, NotReplicated, write_and_wait
from dynamo_bench.performance.other_stores.servers.tuned import (
    ETCD_TUNING,
    REDIS_TUNING,
    Hosts,
    build_redis_options,
    connect_to_primary,
    start_tuned_etcd,
    start_tuned_redis,
    wait_for_first_leader,
)
from dynamo_client import RAW, Database, DynamoError, connect

CHANNEL_OPTIONS = (("grpc.enable_http_proxy", 0),)
REQUIRE_LEADER = (("hasleader", "true"),)
"""With this metadata, a member of etcd that has no leader refuses a request at once."""

Write = Callable[[bytes, bytes], Awaitable[object]]


class Variant(NamedTuple):
    """One way to use a store, which is a row of the results."""

    name: str
    settings: str
    gives_up: str
    load: Write
    """Writes an item before the outage."""
    get: Callable[[bytes], Awaitable[bytes | None]]
    update: Write
    """Reads an item, and then writes it."""
    put: Write
    errors: tuple[type[Exception], ...]
    """What a failed call raises. Any other error ends the benchmark instead of being counted."""


class OutageStore(NamedTuple):
    variants: Sequence[Variant]
    victims: Sequence[int]
    """The process ids of the servers on the hosts that go down."""
    prepare: Callable[[], Awaitable[object]]
    """Raises until the loaded store is healthy, with its leader or primary on the first host."""


class _Table(NamedTuple):
    title: str
    fields: dict[str, Any]
    settings: str
    gives_up: str


_TABLES = {
    "default": _Table(
        "default table",
        {},
        "siblings, N=3, R=W=2, sloppy quorums and `pr=1`",
        "Consistency: a read may return an old value, and concurrent writes and puts without a "
        "context leave siblings to merge. An item whose three owners are down cannot be read.",
    ),
    "pr0": _Table(
        "`pr=0`",
        {"pr": 0},
        "the default table with `pr=0`",
        "Consistency, and an item whose owners are all down reads as missing instead of failing. "
        "Its update becomes a sibling of the old value.",
    ),
    "n5": _Table(
        "`n=5 r=2 w=2`",
        {"n": 5, "r": 2, "w": 2},
        "the default table with five copies, as the other stores have",
        "Consistency, also without an outage, because R + W ≤ N. Each write goes to five disks.",
    ),
    "strong": _Table(
        "strong table",
        {"conflict_rule": "strong"},
        "linearizable, with N=3",
        "Availability of each item that has lost two of its three owners.",
    ),
    "strong5": _Table(
        "strong table, `n=5`",
        {"conflict_rule": "strong", "n": 5},
        "linearizable, with five copies, as etcd has",
        "All availability without a majority.",
    ),
}


async def open_dynamo_kv(
    stack: AsyncExitStack, directory: Path, hosts: Hosts, down: int
) -> OutageStore:
    """The nodes have no zones, so that any three of them own about a tenth of the items."""
    tables = {name: {"id": id, **each.fields} for id, (name, each) in enumerate(_TABLES.items(), 1)}
    no_zones = {name: {"zone": ""} for name in hosts}
    nodes = await stack.enter_async_context(
        NodeGroup(directory, hosts, {}, tables=tables, timing={}, node_settings=no_zones)
    )

    async def probe() -> None:
        if not await nodes.are_healthy():
            raise ConnectionError("a node is not healthy")

    await wait_ready(probe, "dynamo-kv")
    db = await stack.enter_async_context(connect(*nodes.seeds, timeout_ms=TIMEOUT_S * 1000))
    victims = [nodes.by_name[name].pid for name in nodes.names[:down]]
    return OutageStore([_open_table(db, name) for name in _TABLES], victims, probe)


def _open_table(db: Database, name: str) -> Variant:
    table: Any
    load: Write
    if db.is_strong(name):
        table = db.strong(name, RAW)
        load = table.put
    else:
        table = db.table(name, RAW, merge=max)
        load = partial(db.table(name, RAW, strict=True).put, w=db.view().table(name).n)

    async def get(key: bytes) -> bytes | None:
        value: bytes | None = (await table.get(key)).get(None)
        return value

    return Variant(
        name=f"dynamo-kv {version('dynamo-kv')}, {_TABLES[name].title}",
        settings=_TABLES[name].settings,
        gives_up=_TABLES[name].gives_up,
        load=load,
        get=get,
        update=lambda key, value: table.update(key, lambda _: value),
        put=table.put,
        errors=(DynamoError,),
    )


async def open_etcd(stack: AsyncExitStack, directory: Path, hosts: Hosts, down: int) -> OutageStore:
    servers = await start_tuned_etcd(stack, directory, hosts)
    rpc = import_client("aetcd.rpc")
    channels = [
        await stack.enter_async_context(grpc.aio.insecure_channel(address, CHANNEL_OPTIONS))
        for address in servers.addresses[down:]
    ]
    members = cycle(map(rpc.KVStub, channels))

    async def put(key: bytes, value: bytes) -> None:
        await next(members).Put(rpc.PutRequest(key=key, value=value), metadata=REQUIRE_LEADER)

    async def read(key: bytes, *, is_serializable: bool) -> bytes | None:
        request = rpc.RangeRequest(key=key, serializable=is_serializable)
        metadata = () if is_serializable else REQUIRE_LEADER
        response = await next(members).Range(request, metadata=metadata)
        return next((each.value for each in response.kvs), None)

    read_linearizably = partial(read, is_serializable=False)
    read_locally = partial(read, is_serializable=True)
    linearizable = Variant(
        name=f"etcd {servers.version}, linearizable reads",
        settings=f"{ETCD_TUNING}; the outage includes the leader",
        gives_up="All availability without a majority, whichever members are down.",
        load=put,
        get=read_linearizably,
        update=partial(_update, read_linearizably, put),
        put=put,
        errors=(grpc.RpcError,),
    )
    serializable = linearizable._replace(
        name=f"etcd {servers.version}, serializable reads",
        settings="the same, but a member answers a read from its own copy",
        gives_up="Writes without a majority. A read may return an old value.",
        get=read_locally,
        update=partial(_update, read_locally, put),
    )
    prepare = partial(wait_for_first_leader, servers)
    return OutageStore([linearizable, serializable], servers.pids[:down], prepare)


async def open_redis(
    stack: AsyncExitStack, directory: Path, hosts: Hosts, down: int, *, spares_primary: bool
) -> OutageStore:
    redis = import_client("redis.asyncio")
    servers = await start_tuned_redis(stack, directory, hosts)
    options = build_redis_options(TIMEOUT_S)
    clients = {
        name: await stack.enter_async_context(
            redis.Redis(host=host.address, port=host.port, **options)
        )
        for name, host in hosts.items()
    }
    names = list(hosts)
    victims = names[-down:] if spares_primary else names[:down]
    survivors = {name: host for name, host in hosts.items() if name not in victims}
    primary = await connect_to_primary(stack, survivors, TIMEOUT_S)
    readers = cycle([clients[name] for name in survivors])

    async def get(key: bytes) -> bytes | None:
        value: bytes | None = await next(readers).get(key)
        return value

    async def put(key: bytes, value: bytes) -> None:
        await write_and_wait(primary, [key], value, REPLICAS)

    async def prepare() -> None:
        await write_and_wait(clients[names[0]], [b""], b"", len(hosts) - 1)

    variant = Variant(
        name=f"Redis {servers.version} with Sentinel, primary down",
        settings=f"a Sentinel on each machine, with a quorum of 2; {REDIS_TUNING}; reads go to "
        "any running server",
        gives_up="Writes, once the primary and most Sentinels are down. A replica may return an "
        "old value, and a failover can lose acknowledged writes.",
        load=put,
        get=get,
        update=partial(_update, get, put),
        put=put,
        errors=(redis.RedisError, NotReplicated),
    )
    if spares_primary:
        variant = variant._replace(
            name=f"Redis {servers.version} with Sentinel, primary up",
            settings="the same, but the outage spares the primary",
            gives_up="The same. Two in five outages of three machines spare the primary.",
        )
    pids = [pid for pid, name in zip(servers.pids, 2 * names, strict=True) if name in victims]
    return OutageStore([variant], pids, prepare)


async def _update(
    get: Callable[[bytes], Awaitable[object]], put: Write, key: bytes, value: bytes
) -> None:
    await get(key)
    await put(key, value)


OpenStore = Callable[[AsyncExitStack, Path, Hosts, int], Awaitable[OutageStore]]
"""The last argument is the number of hosts that will go down."""

STORES: dict[str, Sequence[OpenStore]] = {
    "dynamo-kv": [open_dynamo_kv],
    "etcd": [open_etcd],
    "redis": [partial(open_redis, spares_primary=False), partial(open_redis, spares_primary=True)],
}
