"""Writes through a fault of the first host, then reads back every acknowledged write.

Each store and fault gets new servers. As root, every host is a network namespace behind a private
bridge. Otherwise the hosts share the loopback interface, and cannot be partitioned.

A partition needs iproute2. It drops all packets between the servers, while clients still reach
them.
"""

import asyncio
import os
import random
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from dynamo_bench.chaos.gray.etcd.client import DEADLINE_S
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.network.conditions import NetworkConditions
from dynamo_bench.harness.network.namespaces import NamespaceError, Namespaces, own_network
from dynamo_bench.performance.other_stores.adapter import SERVERS, StoreUnavailable, wait_ready
from dynamo_bench.performance.other_stores.failover.everyday import KEYS, EverydayCall
from dynamo_bench.performance.other_stores.failover.stores import STORES, FailoverStore
from dynamo_bench.performance.other_stores.servers.tuned import PORT_GROUPS
from dynamo_client import DynamoError

FAULTS = ("kill", "freeze", "partition")
HOSTS = node_names(SERVERS)
WRITERS, PAUSE_S = 4, 0.04
EVERYDAY_PER_S = 8
LEAD_S, TAIL_S = 2.0, 3.0
"""How long the writers run before and after the fault."""
SLOW_S = 1.0


class FailoverPlan(NamedTuple):
    fault_s: float
    value_bytes: int
    rounds: int = 1


class CallOutcomes(NamedTuple):
    failed: int
    longest_pause_ms: int
    """The longest time from a call to the next success."""


class WriteOutcomes(NamedTuple):
    acknowledged: int
    slow: int
    """Acknowledged after more than SLOW_S."""
    failed: int
    lost: int
    """Acknowledged, but missing afterwards."""
    longest_pause_ms: int
    """The longest time for which a writer waited for its next acknowledgement."""
    everyday: dict[str, CallOutcomes]


class FailoverResult(NamedTuple):
    fault: str
    store: FailoverStore
    outcomes: WriteOutcomes


async def compare_failover(
    names: Sequence[str], plan: FailoverPlan, directory: Path | None, log: Callable[[str], None]
) -> tuple[list[FailoverResult], dict[str, str]]:
    """Return the results, and what was not measured with the reason."""
    results, absent = [], {"partition": "it needs Linux, root and iproute2"}
    conditions, port = NetworkConditions(HOSTS), free_base_port(PORT_GROUPS)
    hosts = assign_addresses(HOSTS, port, port)

    async def measure(name: str, fault: str) -> FailoverResult:
        async with AsyncExitStack() as stack:
            scratch = stack.enter_context(TemporaryDirectory(prefix="dynamo-bench-", dir=directory))
            store = await STORES[name](stack, Path(scratch), hosts)
            outcomes = await write_through(store, _inject(fault, store.pids, conditions), plan)
        return FailoverResult(fault, store, outcomes)

    async with AsyncExitStack() as network:
        if sys.platform == "linux" and shutil.which("ip"):
            with suppress(NamespaceError):
                network.enter_context(own_network())
                namespaces = await network.enter_async_context(Namespaces(conditions, HOSTS, port))
                hosts, absent = namespaces.addresses, {}
        for fault in FAULTS * plan.rounds:
            for name in names:
                if fault in absent or name in absent:
                    continue
                log(f"{name}: {fault}")
                try:
                    results.append(await measure(name, fault))
                except StoreUnavailable as error:
                    absent[name] = str(error)
                except CannotMeasure as error:
                    absent[f"{name}, {fault}"] = str(error)
    return results, absent


async def write_through(
    store: FailoverStore, fault: AbstractContextManager[object], plan: FailoverPlan
) -> WriteOutcomes:
    """Raises CannotMeasure if the store takes no write beforehand, or cannot be read afterwards."""
    clock, value = asyncio.get_running_loop().time, os.urandom(plan.value_bytes)
    await wait_ready(lambda: store.put(b"first", value), store.name)
    until_s = clock() + LEAD_S + plan.fault_s + TAIL_S
    taken_s: dict[bytes, float] = {}
    failed, lost = list[bytes](), list[bytes]()

    async def write(writer: int) -> float:
        waiting_since_s, longest_s = clock(), 0.0
        while (began_s := clock()) < until_s:
            key = b"%d-%d" % (writer, len(taken_s) + len(failed))
            try:
                await asyncio.wait_for(store.put(key, value), DEADLINE_S)
                taken_s[key] = clock() - began_s
            except Exception:  # each client library has its own error types
                failed.append(key)
            longest_s = max(longest_s, clock() - waiting_since_s)
            await asyncio.sleep(PAUSE_S)
            if key in taken_s:
                waiting_since_s = clock()
        return longest_s

    async with asyncio.TaskGroup() as group:
        writers = [group.create_task(write(number)) for number in range(WRITERS)]
        callers = {
            name: group.create_task(_repeat(call, until_s)) for name, call in store.everyday.items()
        }
        await asyncio.sleep(LEAD_S)
        with fault:
            await asyncio.sleep(plan.fault_s)
    unread = list(taken_s)

    async def read_back() -> None:
        while unread:
            if await store.get(unread[-1]) != value:
                lost.append(unread[-1])
            unread.pop()

    await wait_ready(read_back, store.name)
    slow = sum(each > SLOW_S for each in taken_s.values())
    longest_ms = round(1000 * max(each.result() for each in writers))
    everyday = {name: task.result() for name, task in callers.items()}
    return WriteOutcomes(len(taken_s), slow, len(failed), len(lost), longest_ms, everyday)


async def _repeat(call: EverydayCall, until_s: float) -> CallOutcomes:
    clock, failed, longest_s = asyncio.get_running_loop().time, 0, 0.0
    failing_since_s = None
    while clock() < until_s:
        await asyncio.sleep(random.uniform(0.5, 1.5) / EVERYDAY_PER_S)
        began_s: float = failing_since_s or clock()
        try:
            await asyncio.wait_for(call(random.choice(KEYS)), DEADLINE_S)
            failing_since_s = None
        except DynamoError, TimeoutError:
            failed += 1
            failing_since_s = began_s
        longest_s = max(longest_s, clock() - began_s)
    return CallOutcomes(failed, round(1000 * longest_s))


@contextmanager
def _inject(fault: str, pids: Sequence[int], conditions: NetworkConditions) -> Iterator[None]:
    if fault == "partition":
        for link in conditions.between(HOSTS[0], HOSTS[1:]):
            link.held = True
        conditions.changed()
    else:
        for pid in pids:
            os.kill(pid, signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
    try:
        yield
    finally:
        conditions.clear()
        for pid in pids if fault == "freeze" else ():
            os.kill(pid, signal.SIGCONT)
