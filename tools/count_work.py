"""Count the bytecodes, messages and system calls of everyday calls, in the client and the nodes.

Durable nodes and the blocking client run in this process, over loopback. The nodes run only
while the client waits, and until they are idle. The clocks stand still during a count, so no timer
fires and the machine's load has no effect. Run it on the source, not on a compiled build.

By default three nodes have one partition. With --nodes they have 256, so that the random keys of a
batch have different owners.
"""

import argparse
import asyncio
import json
import random
import re
import select
import selectors
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from types import CodeType, FrameType
from typing import Any, NamedTuple

import numpy

TOOL = __file__
KEYS = [f"user{number}" for number in range(64)]
"""Each is used once in a count. The stores batch some work by 32 writes of a partition or by 64
log groups, so a count in one partition includes exactly its share."""
BATCH_KEYS = [f"item{number}" for number in range(500)]
VALUE = bytes(1024)
SIDES = ("client", "nodes")
SYSTEM_CALLS = re.compile(r"p?(read|write)v?|recv(_into)?|send(msg)?|f(data)?sync|modify|getpid")
SYSTEM_MODULES = ("posix", "select", "socket", "_socket")
NATIVE_IN_A_DAEMON = ("asyncio/", "selectors.py", "wire/sigpipe.py", "process/real_time.py")
"""A node's own process runs uvloop and reads the clocks directly, so these are not counted."""

Counts = Counter[tuple[str, str, str]]
"""By side, file and function. The files "messages" and "system calls" count those instead."""


class Call(NamedTuple):
    """Each function takes a key."""

    prepare: Callable[[str], object]
    run: Callable[[str], object]
    repeats: int = len(KEYS)


class Clock:
    """Replaces the clocks of `time` with builtins, so that `real_time` takes its usual path."""

    def __init__(self) -> None:
        self._monotonic_s, self._wall_s = numpy.array(time.monotonic()), numpy.array(time.time())
        self._wall_ns = numpy.array(time.time_ns())
        time.monotonic = time.perf_counter = self._monotonic_s.item
        time.time, time.time_ns = self._wall_s.item, self._wall_ns.item
        time.clock_gettime = lambda _: self._monotonic_s.item()

    def advance(self, step_s: float) -> None:
        self._monotonic_s += step_s
        self._wall_s += step_s
        self._wall_ns += round(step_s * 1e9)


class Tracer(threading.local):
    """Counts the work of the threads that it traces. Each thread has its own `side`."""

    def __init__(self, cells: dict[tuple[str, Any], list[int]]) -> None:
        self._cells = cells
        sides = {"MainThread": "client", "log": "nodes", "checkpoint": "nodes"}
        self.side = sides.get(threading.current_thread().name, "")
        """Empty in the threads that measure vitals, and in the client's until its first wait."""

    def on_call(self, frame: FrameType, event: str, argument: object) -> Any:
        if not self.side or frame.f_code.co_filename == TOOL:
            return None
        cell = self._cells.setdefault((self.side, frame.f_code), [0])

        def on_opcode(frame: FrameType, event: str, argument: object) -> None:
            cell[0] += event == "opcode"

        frame.f_trace = on_opcode
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return on_opcode

    def on_builtin(self, frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and SYSTEM_CALLS.fullmatch(function.__name__):
            module = function.__module__ or type(function.__self__).__module__
            if module in SYSTEM_MODULES and frame.f_code.co_filename != TOOL:
                self.count_system_call(function.__name__)

    def count_system_call(self, name: str) -> None:
        self._cells.setdefault((self.side, name), [0])[0] += 1

    def read(self) -> Counts:
        counts: Counts = Counter()
        for (side, code), (count,) in list(self._cells.items()):
            if not isinstance(code, CodeType):
                counts[side, "system calls", code] += count
            elif side == "client" or not any(p in code.co_filename for p in NATIVE_IN_A_DAEMON):
                counts[side, code.co_filename, code.co_qualname] += count
        return counts


class NodesLoop(asyncio.SelectorEventLoop):
    """The loop of all nodes. Time passes only while they start or stop."""

    def __init__(self, clock: Clock, tracer: Tracer) -> None:
        self._clock, self._tracer, self._turn = clock, tracer, threading.Lock()
        self.jobs_done: SimpleQueue[None] = SimpleQueue()
        self._is_settling = False
        selector = selectors.DefaultSelector()
        self._poll, selector.select = selector.select, self._select
        super().__init__(selector)

    def _select(self, timeout_s: float | None) -> Any:
        events = self._poll(0)
        if events or timeout_s == 0:
            return events
        if self._is_settling:
            self.stop()
            return []
        self._clock.advance(0.001)
        return self._poll(0.001)

    def _write_to_self(self) -> None:
        if not self._is_settling:
            super()._write_to_self()

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> Any:
        handle = super().call_soon_threadsafe(*arguments, **options)
        if self._tracer.side == "nodes":
            self._tracer.count_system_call("write")
            self.jobs_done.put(None)
        return handle

    def settle(self) -> None:
        """Run the nodes in the calling thread until they have nothing to do."""
        with self._turn:
            outer, self._tracer.side, self._is_settling = asyncio._get_running_loop(), "nodes", True
            asyncio._set_running_loop(None)
            self.run_forever()
            asyncio._set_running_loop(outer)
            self._tracer.side, self._is_settling = "client", False


def install_lockstep(loop: NodesLoop, clock: Clock, tracer: Tracer) -> Callable[[], None]:
    """Make the client's waits run the nodes, and the nodes wait for their storage threads.

    Return a function that waits until everything is idle.
    """
    from dynamo_node.runtime.worker import Worker

    epoll, run_job, is_awake = select.epoll, Worker.run, threading.Lock()
    is_awake.acquire()  # the client's thread holds it, except while it sleeps
    main_id = threading.get_ident()

    class Poll:
        def __init__(self, inner: Any = None) -> None:
            self._inner = inner or epoll()

        @staticmethod
        def fromfd(descriptor: int) -> Poll:
            return Poll(epoll.fromfd(descriptor))

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inner, name)

        def poll(self, timeout_s: float | None = None, events_max: int = -1) -> Any:
            tracer.count_system_call("poll")
            if timeout_s == 0:
                return self._inner.poll(0, events_max)
            is_endless = timeout_s is None or timeout_s < 0
            until_s = time.monotonic() + (1e9 if is_endless else timeout_s or 0)
            loop.settle()
            while not (events := self._inner.poll(0, events_max)) and time.monotonic() < until_s:
                if threading.get_ident() == main_id:
                    clock.advance(0.001)
                    loop.settle()
                else:
                    is_awake.release()
                    self._inner.poll(0.05, events_max)
                    is_awake.acquire()
            return events

    def run_and_wait(worker: Any, *arguments: Any) -> None:
        run_job(worker, *arguments)
        loop.jobs_done.get()

    def wait_until_idle() -> None:
        loop.settle()
        with is_awake:
            pass

    select.epoll = selectors.EpollSelector._selector_cls = Poll
    Worker.run = run_and_wait
    return wait_until_idle


def list_calls(db: Any) -> dict[str, Call]:
    """Return the calls of one item by name."""
    plain, strong, cart = db.table("session"), db.strong("ledger"), db.table("cart")
    documents = db.table("document")

    def put(key: str) -> None:
        plain.put(key, VALUE)

    def put_strong(key: str) -> None:
        strong.put(key, VALUE)

    def put_session(key: str) -> None:
        plain.put(f"{key}/session", VALUE, ttl="30m")

    def update(key: str) -> None:
        cart.update(key, lambda _: VALUE)

    def add(key: str) -> None:
        documents.counter(key).add()

    def increment(key: str) -> None:
        strong.increment(f"{key}/visits")

    return {
        "get": Call(put, lambda key: plain.get(key).value),
        "put": Call(put, put),
        "delete": Call(put, plain.delete),
        "strong get": Call(put_strong, lambda key: strong.get(key).value),
        "strong put": Call(put_strong, put_strong),
        "strong increment": Call(increment, increment),
        "put with a TTL": Call(put_session, put_session),
        "touch": Call(put_session, lambda key: plain.touch(f"{key}/session", ttl="1h")),
        "sibling update": Call(update, update),
        "CRDT counter": Call(add, add),
    }


def list_batch_calls(table: Any, prefix: str) -> dict[str, Call]:
    """Return the calls of many random items by name."""
    from dynamo_client.backups.restoring.plain_values import _insert_in_batches
    from dynamo_client.transfer.importer import TableWriter
    from dynamo_client.transfer.rows import ExactBytes, Row

    connection, asyncio_table = table._binding.resolve()

    def get(keys: list[str]) -> object:
        return [each.value for each in table.batch_get(keys)]

    def put(keys: list[str]) -> None:
        for result in table.batch_put([(key, VALUE) for key in keys]):
            if isinstance(result, Exception):
                raise result

    async def get_concurrently(keys: list[str]) -> None:
        await asyncio.gather(*map(asyncio_table.get, keys))

    async def put_concurrently(keys: list[str]) -> None:
        await asyncio.gather(*[asyncio_table.put(key, VALUE) for key in keys])

    def build_rows(keys: list[str]) -> list[Row]:
        """The value is new, because an import skips unchanged rows."""
        payloads = (ExactBytes(random.randbytes(len(VALUE))),)
        return [Row(key.encode(), b"", payloads) for key in keys]

    def import_rows(keys: list[str]) -> None:
        connection.run(TableWriter(connection.database, table.name).write(build_rows(keys)))

    def restore_rows(keys: list[str]) -> None:
        if connection.run(_insert_in_batches(connection.database, table.name, build_rows(keys), 0)):
            raise RuntimeError("a batch of the restore failed")

    def build(size: int, send: Callable[[list[str]], object]) -> Call:
        def draw(seed: str) -> list[str]:
            return random.Random(seed).sample(BATCH_KEYS, size)

        drawn = {key: draw(key) for key in KEYS}
        repeats = len(BATCH_KEYS) // size
        return Call(lambda key: put(drawn[key]), lambda key: send(drawn[key]), repeats)

    return {
        f"{prefix}batch_get of 24": build(24, get),
        f"{prefix}batch_put of 24": build(24, put),
        f"{prefix}batch_put of 250": build(250, put),
        f"64 concurrent {prefix}gets": build(64, lambda at: connection.run(get_concurrently(at))),
        f"64 concurrent {prefix}puts": build(64, lambda at: connection.run(put_concurrently(at))),
        f"{prefix}import of 64 rows": build(64, import_rows),
        # A strong table is restored as it is imported.
        **({} if prefix else {"table restore of 500 rows": build(500, restore_rows)}),
    }


@contextmanager
def start_cluster(loop: NodesLoop, directory: str, nodes: int | None) -> Iterator[Any]:
    from dynamo.config import PRESETS, builtin
    from dynamo_node.local.cluster import LocalCluster
    from dynamo_node.runtime import engines

    engines._fit_log = lambda options, table: options  # A small log would force checkpoints.
    config = replace(builtin(nodes or 3), partitions=256 if nodes else 1, timing=PRESETS["wan"])
    cluster = loop.run_until_complete(LocalCluster(path=directory, config=config).__aenter__())
    try:
        # A write costs less until its partition's Merkle tree is built.
        while any(cluster.node(name).kernel.status()["trees_growing"] for name in cluster.names):
            loop.run_until_complete(asyncio.sleep(0.05))
        yield cluster
    finally:
        loop.run_until_complete(cluster.__aexit__(None, None, None))


def count_messages(cluster: Any) -> Counts:
    links = [link for name in cluster.names for link in cluster.node(name).links().values()]
    return Counter(
        {
            ("client", "messages", ""): sum(link.messages_in for link in links if link.is_client),
            ("nodes", "messages", ""): sum(link.messages_out for link in links),
        }
    )


def count_calls(names: list[str], nodes: int | None) -> Iterator[tuple[str, Counts, int]]:
    """Yield each call's name, the work of its repeats, and their number."""
    clock, tracer = Clock(), Tracer({})
    threading.settrace(tracer.on_call)
    threading.setprofile(tracer.on_builtin)
    loop = NodesLoop(clock, tracer)
    wait_until_idle = install_lockstep(loop, clock, tracer)
    from dynamo_client.sync import Client

    with (
        TemporaryDirectory() as directory,
        start_cluster(loop, directory, nodes) as cluster,
        Client(cluster.seeds) as db,
    ):

        def repeat(call: Callable[[str], object], count: int) -> None:
            for key in KEYS[:count]:
                call(key)
                wait_until_idle()

        calls = list_calls(db) | list_batch_calls(db.table("session"), "")
        calls |= list_batch_calls(db.strong("ledger"), "strong ")
        for name in names or calls:
            prepare, call, repeats = calls[name]
            random.seed(0)
            repeat(prepare, repeats if nodes else 24)
            repeat(call, repeats if nodes else min(repeats, 4))  # fills the caches
            repeat(prepare, repeats)
            before = tracer.read() + count_messages(cluster)
            sys.settrace(tracer.on_call)
            sys.setprofile(tracer.on_builtin)
            repeat(call, repeats)
            sys.setprofile(None)
            sys.settrace(None)
            yield name, tracer.read() + count_messages(cluster) - before, repeats


def summarize(counts: Counts, repeats: int, side: str, root: Path) -> dict[str, Any]:
    """Return one side's work per call."""
    totals = dict.fromkeys(("bytecodes", "messages", "system calls"), 0.0)
    packages: Counter[str] = Counter()
    functions: Counter[str] = Counter()
    for (owner, file, function), count in counts.items():
        if owner != side:
            continue
        totals[file if file in totals else "bytecodes"] += count / repeats
        if file not in totals:
            is_ours = Path(file).is_relative_to(root) and "site-packages" not in file
            path = Path(file).relative_to(root) if is_ours else Path("libraries", Path(file).name)
            parts = path.parts[1:] if path.parts[0] in ("node", "client") else path.parts
            packages[".".join(parts[:2]).removesuffix(".py") if is_ours else "libraries"] += count
            functions[f"{path}:{function}"] += count
    return totals | {
        "packages": {name: count / repeats for name, count in packages.most_common()},
        "functions": {name: count / repeats for name, count in functions.most_common()},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("calls", nargs="*", help="such as get or 'strong put'; by default all")
    parser.add_argument("--nodes", type=int, help="so many nodes, with 256 partitions")
    parser.add_argument("--packages", action="store_true", help="list the bytecodes by package")
    parser.add_argument("--functions", type=int, default=0, help="list so many costly functions")
    parser.add_argument("--json", action="store_true", help="print everything as JSON")
    parser.add_argument("--checkout", type=Path, default=Path(__file__).parents[1])
    options = parser.parse_args()
    root = options.checkout.resolve()
    sys.path[:0] = [str(root / part) for part in ("", "node", "client", "protos")]
    work = {
        name: {side: summarize(counts, repeats, side, root) for side in SIDES}
        for name, counts, repeats in count_calls(options.calls, options.nodes)
    }
    if options.json:
        print(json.dumps(work))
        return
    print("| Call: client + nodes | Bytecodes | Messages sent | System calls |\n|---|---|---|---|")
    for name, sides in work.items():
        columns = (("bytecodes", ",.0f"), ("messages", ".3g"), ("system calls", ".3g"))
        cells = [" + ".join(f"{sides[s][key]:{form}}" for s in SIDES) for key, form in columns]
        print(f"| {name} | {' | '.join(cells)} |")
    for name, sides in work.items():
        for side, summary in sides.items():
            rows = list(summary["packages"].items()) if options.packages else []
            if rows := rows + list(summary["functions"].items())[: options.functions]:
                print(f"\n{name}, {side}")
            for label, count in rows:
                print(f"{count:8,.0f} {count / summary['bytecodes']:4.0%}  {label}")


if __name__ == "__main__":
    main()
