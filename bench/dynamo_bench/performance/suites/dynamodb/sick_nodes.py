"""The sick-node drill: a load through the DynamoDB API must not notice one faulty node of three.

Each node in turn is restarted, frozen and given a hung disk, each time during a share of the load.
Once `dynamo doctor` is green the cluster stops, and each node's store must hold every item.
Nothing reads the items before that, so only the nodes' own repair can have filled the gaps.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from decimal import Decimal
from hashlib import blake2b
from itertools import islice, product
from multiprocessing import get_context
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any, NamedTuple

import msgspec

from dynamo.transactions.storage.envelope import decode_envelope, decode_image
from dynamo.transactions.storage.layout import name_items
from dynamo_bench.chaos.dynamodb.gateways import GATEWAY_OFFSET, GatewayServer
from dynamo_bench.chaos.lifecycle.events.doctor import ANY_VERDICT
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually, find_unsettled
from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.chaos.runner import run_in_temporary_directory
from dynamo_bench.harness.cluster import NODES, CannotMeasure, free_base_port
from dynamo_bench.harness.concurrency import for_each, run_both
from dynamo_bench.harness.dynamodb import ConnectionPool
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import GRPC, METRICS, NodeGroup
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_bench.harness.security import client_environment
from dynamo_bench.harness.sickness.disk import UNSUPPORTED, FaultyDisk, can_fault_disks
from dynamo_bench.harness.stores import read_payloads
from dynamo_client import connect

FAULTS = RESTART, FREEZE, HUNG_DISK = "restart", "freeze", "hung disk"
TABLE = "retail"
BATCH_ITEMS, IN_FLIGHT = 25, 8
LEAD_S, TAIL_S = 0.5, 2.0
"""A share of the load lasts at least from this long before its fault until this long after."""
REQUEST_S, SETTLE_S, DOCTOR_S = 60.0, 60.0, 600.0
"""Time allowed for a request, for a node to return, and for a green result."""
DOCTOR_POLL_S = 2.0
CREATE_TABLE = msgspec.json.encode(
    {
        "TableName": TABLE,
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": [
            {"AttributeName": "invoice", "AttributeType": "S"},
            {"AttributeName": "line", "AttributeType": "N"},
        ],
        "KeySchema": [
            {"AttributeName": "invoice", "KeyType": "HASH"},
            {"AttributeName": "line", "KeyType": "RANGE"},
        ],
    }
)

_encode = msgspec.json.Encoder(order="sorted").encode


class DrillResult(NamedTuple):
    items: int
    requests: int
    failures: list[str]
    slowest_s: float
    held: dict[str, int]
    """By node, the items that its store holds with the right content."""

    def list_problems(self) -> list[str]:
        lacking = {name: self.items - count for name, count in self.held.items()}
        problems = [f"{name} lacks {count:,} items" for name, count in lacking.items() if count]
        if self.failures:
            problems.append(f"{len(self.failures):,} requests failed, first {self.failures[0]}")
        return problems


async def run_sick_nodes_drill(
    invoices: Sequence[Invoice], fault_s: float, parent: Path | None, log: Log
) -> DrillResult:
    """Raises CannotMeasure if a node does not return or stop, or `doctor` never turns green."""
    if not can_fault_disks():
        raise CannotMeasure(UNSUPPORTED)
    try:
        return await run_in_temporary_directory(
            parent, lambda directory, stack: _Drill(directory, fault_s, log).run(invoices, stack)
        )
    except (CommandFailed, Violation) as error:
        raise CannotMeasure(str(error)) from None


class _Drill:
    def __init__(self, directory: Path, fault_s: float, log: Log) -> None:
        self._fault_s, self._log, self._started_s = fault_s, log, time.monotonic()
        names, port = node_names(NODES), free_base_port((0, GRPC, METRICS, GATEWAY_OFFSET))
        sites = assign_addresses(names, port, port)
        self._nodes = NodeGroup(directory, sites, {}, tables={}, timing={})
        self._disks = {name: FaultyDisk(directory / f"{name}.disk") for name in names}
        for name, disk in self._disks.items():
            self._nodes.by_name[name].wrapper = disk.prefix
        self._gateway = GatewayServer(
            "the gateway", port + GATEWAY_OFFSET, lambda: self._nodes.seeds
        )
        self._pool = ConnectionPool(self._gateway.port)
        self._failures: list[str] = []
        self._slowest_s = 0.0

    async def run(self, invoices: Sequence[Invoice], stack: AsyncExitStack) -> DrillResult:
        bodies, digests = _build_requests(invoices)
        stack.enter_context(client_environment({}))
        nodes = await stack.enter_async_context(self._nodes)
        stack.push_async_callback(self._gateway.kill)
        stack.callback(self._pool.close)
        await self._gateway.start()
        await self._pool.create_table(TABLE, CREATE_TABLE)
        async with connect(*nodes.seeds) as admin:
            table_id = (await admin.tables())[name_items(TABLE)]["id"]

            async def take_turn(name: str, fault: str) -> None:
                await self._suffer(name, fault)
                await asyncio.sleep(TAIL_S)
                await eventually(lambda: find_unsettled(admin, nodes.names), SETTLE_S)

            turns = list(product(nodes.names, FAULTS))
            for number, (name, fault) in enumerate(turns):
                first, end = (len(bodies) * at // len(turns) for at in (number, number + 1))
                self._announce(f"{name}: {fault}")
                await run_both(self._load(bodies[first:end], name, fault), take_turn(name, fault))
        self._announce("wait until doctor is green")
        await eventually(self._ask_doctor, DOCTOR_S)
        self._announce("stop the cluster")
        await self._gateway.kill()
        if any(statuses := await nodes.stop()):
            raise CannotMeasure(f"the nodes did not stop cleanly; exit statuses {statuses}")
        self._announce("read each store")
        held = await self._count_held(table_id, digests)
        self._announce("done")
        return DrillResult(len(digests), len(bodies), self._failures, self._slowest_s, held)

    async def _load(self, bodies: Sequence[bytes], name: str, fault: str) -> None:
        """Send the requests at full speed, unless they would run out before the fault is over."""
        began_s, span_s = time.monotonic(), LEAD_S + self._fault_s + TAIL_S

        async def send(number: int) -> None:
            await asyncio.sleep(began_s + span_s * number / len(bodies) - time.monotonic())
            sent_s = time.monotonic()
            try:
                async with asyncio.timeout(REQUEST_S):
                    response = await self._pool.call(b"BatchWriteItem", bodies[number])
                if msgspec.json.decode(response).get("UnprocessedItems"):
                    raise CannotMeasure("it returned unprocessed items")
            except (CannotMeasure, OSError) as error:
                self._failures.append(f"in the {fault} of {name}: {error!r}")
            self._slowest_s = max(self._slowest_s, time.monotonic() - sent_s)

        await for_each(range(len(bodies)), send, in_flight=IN_FLIGHT)

    async def _suffer(self, name: str, fault: str) -> None:
        node, disk = self._nodes.by_name[name], self._disks[name]
        await asyncio.sleep(LEAD_S)
        if fault == FREEZE:
            node.signal(SIGSTOP)
        elif fault == HUNG_DISK:
            disk.hang()
        elif status := await node.stop():
            raise CannotMeasure(f"{name} exited with {status}:\n{node.log_tail()}")
        await asyncio.sleep(self._fault_s)
        node.signal(SIGCONT)
        disk.heal()
        await node.start()

    async def _ask_doctor(self) -> Problem:
        report = await Operator(lambda: self._nodes.seeds).run("doctor", statuses=ANY_VERDICT)
        if report.get("verdict") == "ok":
            return None
        await asyncio.sleep(DOCTOR_POLL_S)
        found = [
            each["problem"] for each in report.get("findings", ()) if each["severity"] != "note"
        ]
        return f"doctor is not green: {'; '.join(found) or report}"

    async def _count_held(self, table_id: int, digests: set[bytes]) -> dict[str, int]:
        loop, nodes = asyncio.get_running_loop(), self._nodes.by_name
        with ProcessPoolExecutor(len(nodes), get_context("spawn")) as pool:
            found = {
                name: loop.run_in_executor(pool, _read_digests, node.directory, table_id)
                for name, node in nodes.items()
            }
            return {name: len(digests & await each) for name, each in found.items()}

    def _announce(self, step: str) -> None:
        self._log(f"{time.monotonic() - self._started_s:7.1f} s  {step}")


def _build_requests(invoices: Sequence[Invoice]) -> tuple[list[bytes], set[bytes]]:
    """Return the bodies of the BatchWriteItem requests, and each item's digest."""
    bodies, digests, items = [], set[bytes](), map(_encode, _build_items(invoices))
    while batch := list(islice(items, BATCH_ITEMS)):
        digests.update(map(_digest, batch))
        puts = b",".join([b'{"PutRequest":{"Item":%b}}' % item for item in batch])
        bodies.append(b'{"RequestItems":{"%b":[%b]}}' % (TABLE.encode(), puts))
    return bodies, digests


def _build_items(invoices: Sequence[Invoice]) -> Iterator[dict[str, Any]]:
    """Numbers are in the form in which the gateway stores them."""
    for invoice in invoices:
        for line, row in enumerate(invoice.rows):
            _, code, text, quantity, date, price, customer, country = row
            yield {
                "invoice": {"S": invoice.number},
                "line": {"N": str(line)},
                "product": {"S": code},
                "description": {"S": text},
                "quantity": {"N": quantity},
                "sold": {"S": date},
                "price": {"N": f"{Decimal(price).normalize() + 0:f}"},
                "customer": {"S": customer} if customer else {"NULL": True},
                "country": {"S": country},
            }


def _read_digests(directory: Path, table_id: int) -> set[bytes]:
    return {
        _digest(_encode(decode_image(decode_envelope(payload).image)))
        for _, payload in read_payloads(directory, table_id)
    }


def _digest(item: bytes) -> bytes:
    return blake2b(item, digest_size=16).digest()
