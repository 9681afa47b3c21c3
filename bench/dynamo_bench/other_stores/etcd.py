"""etcd: three members, which agree on each write by Raft."""

from contextlib import AsyncExitStack
from itertools import cycle

from dynamo_bench.other_stores.peer import (
    HOST,
    SERVERS,
    TIMEOUT_S,
    Peer,
    Wanted,
    client,
    free_ports,
    program,
    serving,
    until,
)


async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
    """Raises Absent, CannotMeasure."""
    aetcd = client("aetcd")
    command = program("etcd", "etcd-server")
    ports = free_ports(2 * SERVERS)
    urls = [f"http://{HOST}:{port}" for port in ports]
    for_clients, among = urls[:SERVERS], urls[SERVERS:]
    cluster = ",".join(f"m{number}={url}" for number, url in enumerate(among))
    for number in range(SERVERS):
        place = wanted.directory / f"etcd-{number}"
        place.mkdir()
        own = {
            "name": f"m{number}",
            "data-dir": str(place / "data"),
            "listen-client-urls": for_clients[number],
            "advertise-client-urls": for_clients[number],
            "listen-peer-urls": among[number],
            "initial-advertise-peer-urls": among[number],
            "initial-cluster": cluster,
        }
        said = [f"--{name}={value}" for name, value in own.items()]
        await serving(stack, place / "log", [command, *said])
    members = [aetcd.Client(host=HOST, port=port, timeout=TIMEOUT_S) for port in ports[:SERVERS]]
    for member in members:
        stack.push_async_callback(member.close)
        await until(lambda member=member: member.put(b"ready", b""), "etcd")  # type: ignore[misc]
    turns = cycle(members)
    version = (await members[0].status()).version
    return Peer(
        name=f"etcd {version}",
        writes="a majority has it on disk",
        reads="the member asked, once it has heard a majority (linearizable)",
        chosen="nothing but the defaults; requests go to all members in turn",
        get=lambda key: next(turns).get(key),
        put=lambda key, value: next(turns).put(key, value),
    )
