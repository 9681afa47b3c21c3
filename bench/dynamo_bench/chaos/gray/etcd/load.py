"""A client process of the etcd clusters, controlled through `dynamo_bench.harness.clients`.

start                    fill both clusters, and send each the load of one interface
pause, resume, summarize see `Recorder`
find_problem             say why the clusters are not ready for the next fault
disturb(kind, seconds)   be a noisy neighbour of the cluster whose sick member follows
"""

import asyncio
from contextlib import AsyncExitStack
from itertools import count

from dynamo_bench.chaos.gray.etcd.client import EtcdClient
from dynamo_bench.chaos.gray.etcd.cluster import FOLLOWER, LEADER
from dynamo_bench.chaos.gray.recorder import Recorder, Request
from dynamo_bench.chaos.gray.requests import KEYS, PADDING, Keys
from dynamo_bench.chaos.load import neighbour
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_bench.harness.measure import closed_loop

TRANSACTION_KEYS = 125
"""etcd allows 128 by default."""


class Commands(Recorder):
    def __init__(self, stack: AsyncExitStack, spec: Spec) -> None:
        self._stack, self._sick = stack, spec["sick"]
        self._clients = {role: EtcdClient(each) for role, each in spec["addresses"].items()}
        for client in self._clients.values():
            client.close_with(stack)
        requests = {role: _build_requests(client) for role, client in self._clients.items()}
        super().__init__(requests, spec["rate"])

    async def start(self) -> None:
        for client in self._clients.values():
            for first in range(0, KEYS, TRANSACTION_KEYS):
                await client.put_all(_list_keys(b"", first), PADDING.encode())
        self._stack.callback(asyncio.create_task(self.run()).cancel)

    async def find_problem(self) -> Reply:
        problems = [
            await client.find_problem(self._sick if role == LEADER else self._sick - 1)
            for role, client in self._clients.items()
        ]
        return {"problem": "; ".join(filter(None, problems))}

    async def disturb(self, kind: str, seconds: float) -> Reply:
        client, numbers, value = self._clients[FOLLOWER], count(), neighbour.VALUE
        requests: dict[str, Request] = {
            "bulk": lambda: client.put_all(
                _list_keys(b"noise/", next(numbers) * TRANSACTION_KEYS % neighbour.KEYS), value
            ),
            "scan": lambda: client.get(b"scanned/", b"scanned0"),
            "hot-key": lambda: client.put(b"hot", value),
            "large-values": lambda: client.put(
                b"large%d" % (next(numbers) % neighbour.LARGE_KEYS), neighbour.LARGE_VALUE
            ),
        }
        if kind == "scan":
            for first in range(0, neighbour.SCANNED_KEYS, TRANSACTION_KEYS):
                await client.put_all(_list_keys(b"scanned/", first), value)
        stats = await closed_loop([requests[kind]] * neighbour.NEIGHBOURS[kind], seconds)
        return stats.as_json()


def _build_requests(client: EtcdClient) -> dict[str, Request]:
    keys, value = Keys(), PADDING.encode()
    return {
        "get": lambda: client.get(keys.pick_to_read().encode()),
        "put": lambda: client.put(keys.pick_to_write().encode(), value),
    }


def _list_keys(prefix: bytes, first: int) -> list[bytes]:
    return [b"%b%d" % (prefix, number) for number in range(first, first + TRANSACTION_KEYS)]


async def start(spec: Spec, stack: AsyncExitStack) -> Commands:
    return Commands(stack, spec)


if __name__ == "__main__":
    run_load_process(start)
