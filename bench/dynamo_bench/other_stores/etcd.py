"""Adapter that starts a three-member etcd cluster."""

from contextlib import AsyncExitStack
from itertools import cycle

from dynamo_bench.other_stores.adapter import (
    HOST,
    SERVERS,
    TIMEOUT_S,
    AdapterOptions,
    StoreAdapter,
    find_program,
    free_ports,
    import_client,
    start_server,
    wait_ready,
)


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    aetcd = import_client("aetcd")
    command = find_program("etcd", "etcd-server")
    ports = free_ports(2 * SERVERS)
    urls = [f"http://{HOST}:{port}" for port in ports]
    client_urls, peer_urls = urls[:SERVERS], urls[SERVERS:]
    cluster = ",".join(f"m{number}={url}" for number, url in enumerate(peer_urls))
    for number in range(SERVERS):
        directory = options.directory / f"etcd-{number}"
        directory.mkdir()
        flags = {
            "name": f"m{number}",
            "data-dir": str(directory / "data"),
            "listen-client-urls": client_urls[number],
            "advertise-client-urls": client_urls[number],
            "listen-peer-urls": peer_urls[number],
            "initial-advertise-peer-urls": peer_urls[number],
            "initial-cluster": cluster,
        }
        arguments = [f"--{name}={value}" for name, value in flags.items()]
        await start_server(stack, directory / "log", [command, *arguments])
    members = [aetcd.Client(host=HOST, port=port, timeout=TIMEOUT_S) for port in ports[:SERVERS]]
    for member in members:
        stack.push_async_callback(member.close)
        await wait_ready(lambda member=member: member.put(b"ready", b""), "etcd")  # type: ignore[misc]
    round_robin = cycle(members)
    version = (await members[0].status()).version
    return StoreAdapter(
        name=f"etcd {version}",
        writes="a majority has it on disk",
        reads="one member, confirmed by a majority (linearizable)",
        chosen="none; requests go to all members in turn",
        get=lambda key: next(round_robin).get(key),
        put=lambda key, value: next(round_robin).put(key, value),
    )
