"""Documents lose no extension, and a lone host stays writable.

See design/records.md#expiry-of-documents.
"""

from dataclasses import replace
from itertools import count, permutations

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig
from dynamo.coordination.writes import documents
from dynamo.crdt.entries import Entry, Kind, Removal, encode_changes
from dynamo.messages.kv import FAILED, GET, PUT, Get, Put
from dynamo.messages.registry import parse
from dynamo.messages.ttl import FOREVER_MS, TOUCH, Touch
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import TableId
from dynamo.model.workers import node_of
from dynamo.records.record import operation_id
from dynamo.testing.cluster.network import DIALER
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client.backups.restoring import plain_values
from dynamo_client.transfer.rows import Row

pytestmark = pytest.mark.slow

CARTS = TableConfig("carts", TableId(1), 3, 1, 3, "crdt", ttl="2s")
"""With W=N, a touch reads only one owner."""
WITHOUT_TTL = TableConfig("carts", TableId(1), 3, 1, 3, "crdt")
QUICK = replace(TIMING, skew_ms_max=100, exchange_interval_ms=300, tombstone_age_ms=500)
FIVE = ScenarioConfig(nodes=5, spares=0, partitions=16, tables=(CARTS,), timing=QUICK)
KEY, OUTAGE_MS, HOUR_MS = b"cart", 3000, 3_600_000


class LostEntry(AssertionError):
    pass


class Carts:
    """Sends requests with `w=1` to chosen members. `near` and `far` are owners of KEY."""

    def __init__(self, simulation, db):
        self.cluster, self.wait, self.db = simulation.cluster, simulation.passing, db
        self.machines, self._ids, self._responses = self.cluster.machines, count(1), {}
        self.owners = self.machines["n1"].owners(self.cluster.item(CARTS.id, KEY))
        self.far, self.near = self.owners[:2]
        self.fallback = next(name for name in self.machines if name not in self.owners)
        self._cut = []

    def received(self, connection, messages, sent_ms):
        self._responses |= {message.id: message for message in map(parse, messages)}

    def lost(self, connection, reason):
        pass

    async def ask(self, at, build, kind, *fields, key=KEY):
        id, process = next(self._ids), self.machines[at].process
        connection = self.cluster.network.connect((CLIENT, at), (self, process))
        process.links.accept_client(connection)
        connection.send(DIALER, (build(kind, id, 0, 0, CARTS.id, key, b"", *fields),))
        while id not in self._responses:
            await self.wait(5)
        connection.close(DIALER, "done")
        return self._responses[id]

    async def change(self, at, change, context=None, ttl_ms=0, key=KEY):
        stamp = self.machines[at].process.clock.instant().wall_ms << LOGICAL_BITS
        write = change and encode_changes([change]), operation_id(stamp, 1, next(self._ids))
        return await self.ask(at, Put, PUT, context, *write, 1, False, False, ttl_ms, key=key)

    async def add(self, at, name, **options):
        response = await self.change(at, build_line(name), **options)
        assert response.kind != FAILED, response
        return response.context

    def cut(self, *side):
        hosts = set(map(node_of, side))
        for pair in permutations(self.machines, 2):
            if sum(node_of(each) in hosts for each in pair) == 1:
                self._cut.append(pair)
                self.cluster.network.silence(*pair)
                for connection in self.cluster.network.between(*pair):
                    connection.break_("partition", (0, 1))

    def heal(self):
        while self._cut:
            self.cluster.network.unsilence(*self._cut.pop())

    def count(self, part=b""):
        """Count the records and hints of the running members that contain `part`."""
        alive = [m.process for m in self.machines.values() if m.process and m.process.alive]
        rows = [row for p in alive for row in p.store.engine.real.scan(b"", b"\xff" * 7, 9999)]
        return sum(part in data for _, data in rows)

    async def expect(self, name):
        response = await self.ask(self.near, Get, GET, 3, True, False)
        if not any(name.encode() in payload for payload in response.payloads):
            raise LostEntry(name)


def build_line(name):
    return Entry((name,), Kind.REGISTER, b"\x01")


def run(scenario, *arguments, shape=FIVE):
    async def main(simulation, db):
        await simulation.passing(2000)
        await scenario(Carts(simulation, db), *arguments)

    Simulation(0, shape).run(main)


async def outlive_the_entry(carts, how):
    far = carts.fallback if how == "removed on a fallback" else carts.far
    if how == "replaced beside a delete":
        await carts.add(far, "pears")
        await carts.wait(100)
    carts.cut(far, *[name for name in carts.machines if name not in carts.owners])
    await carts.wait(200)
    if how == "replaced beside a delete":
        read = await carts.ask(carts.near, Get, GET, 1, True, False)
        assert (await carts.change(carts.near, None, read.context)).kind != FAILED
    await carts.add(carts.near, "apples")
    for _ in range(4):
        await carts.wait(1000)
        context = await carts.add(far, "pears", ttl_ms=FOREVER_MS if "permanent" in how else 0)
        if "removed" in how:
            assert (await carts.change(far, Removal(("pears",)), context)).kind != FAILED
    carts.heal()
    await carts.wait(1000)
    await carts.expect("apples")
    await carts.wait(6000)
    assert carts.count() == (3 if how == "permanent and replaced" else 0)


@pytest.mark.rotating
@pytest.mark.parametrize(
    "how",
    [
        "removed",
        "replaced",
        "removed on a fallback",
        "replaced beside a delete",
        "permanent and removed",
        "permanent and replaced",
    ],
)
def test_an_extension_outlives_its_entry(how):
    run(outlive_the_entry, how)


def test_a_touch_outlives_a_concurrent_removal_of_all_that_it_saw():
    async def scenario(carts):
        context = await carts.add(carts.near, "pears")
        await carts.wait(100)
        carts.cut(carts.far)
        await carts.wait(100)
        await carts.add(carts.near, "apples")
        assert (await carts.change(carts.near, Removal(("pears",)), context)).kind != FAILED
        assert (await carts.ask(carts.far, Touch, TOUCH, HOUR_MS, 1)).found
        await carts.wait(6000)
        carts.heal()
        await carts.wait(1000)
        await carts.expect("apples")

    run(scenario)


@pytest.mark.parametrize("ttl_ms", [0, FOREVER_MS])
def test_an_emptied_document_is_hidden_and_then_collected(ttl_ms):
    async def scenario(carts):
        table = carts.db.table("carts")
        await table.map(KEY).counter("apples").add(1)
        assert (await carts.ask(carts.far, Touch, TOUCH, ttl_ms, 3)).found
        await table.map(KEY).remove("apples")
        assert not (await table.get(KEY)).found
        assert not [item async for item in table.scan()]
        assert not await table.touch(KEY)
        await carts.wait(6000)
        assert carts.count() == 0

    run(scenario)


@pytest.mark.parametrize("how", ["deleted", "emptied without a TTL"])
def test_a_reused_document_gets_its_own_ttl(how):
    async def scenario(simulation, db):
        table = db.table("carts")
        await table.map(KEY, ttl="1h" if how == "deleted" else "1s").counter("apples").add(1)
        await table.map(KEY).remove("apples")
        if how == "deleted":
            await table.delete(KEY)
        await table.map(KEY, ttl="1s").counter("pears").add(1)
        await simulation.passing(1500)
        assert not (await table.get(KEY)).found

    timing = replace(QUICK, tombstone_age_ms=HOUR_MS)
    Simulation(0, FIVE._replace(tables=(WITHOUT_TTL,), timing=timing)).run(scenario)


def test_a_restore_over_a_document_sets_the_saved_expiry():
    async def scenario(carts):
        await carts.add(carts.near, "apples", ttl_ms=HOUR_MS)
        payloads = (await carts.ask(carts.near, Get, GET, 3, True, False)).payloads
        await plain_values._write_document(carts.db, "carts", Row(KEY, b"", payloads, (1000,)), 0)
        await carts.expect("apples")
        await carts.wait(1500)
        assert not (await carts.db.table("carts").get(KEY)).found

    run(scenario)


def test_a_permanent_document_is_collected_if_emptied_after_its_markers_expired():
    async def scenario(carts):
        table = carts.db.table("carts")
        await table.map(KEY, ttl="1s").counter("apples").add(1)
        await table.map(KEY).counter("apples").add(1)
        await carts.wait(4000)
        assert await table.map(KEY).counter("apples").get() == 2
        await table.map(KEY).remove("apples")
        await carts.wait(5000)
        assert carts.count() == 0

    run(scenario, shape=FIVE._replace(tables=(WITHOUT_TTL,)))


async def extend_alone(carts, when):
    """The far host extends a document that it never had, and the others outwait the TTL."""
    far = carts.fallback if "fallback" in when else carts.far
    if when == "late touch":
        await carts.add(far, "pears", ttl_ms=7000)
        await carts.wait(100)
    carts.cut(far)
    await carts.wait(OUTAGE_MS + 1500 if "late" in when else 1000)
    if when == "late restart":
        carts.machines[far].kill()
        carts.machines[far].start()
        await carts.wait(1000)
    await carts.add(carts.near, "apples")
    if when == "late touch":
        response = await carts.ask(far, Touch, TOUCH, HOUR_MS, 1)
    else:
        response = await carts.change(far, build_line("pears"), ttl_ms=HOUR_MS)
    assert response.kind != FAILED, response
    carts.machines[far].kill()
    await carts.wait(OUTAGE_MS + 3000)
    carts.heal()
    carts.machines[far].start()
    await carts.wait(2000)
    await carts.expect("apples")


LATE = ["late", "late as a fallback", "late restart", "late touch"]


@pytest.mark.rotating
@pytest.mark.parametrize("when", LATE)
def test_a_lone_host_stays_writable_and_loses_nothing(when):
    run(extend_alone, when)


def test_an_entry_is_lost_without_markers(monkeypatch):
    monkeypatch.setattr(documents, "_needs_marker", lambda *_: False)
    with pytest.raises(LostEntry):
        run(outlive_the_entry, "removed")
