"""P2: writes succeed on any W nodes even if no owner is reachable.

Five nodes with N/R/W = 3/2/2: the three owners are down and the two fallback nodes coordinate.
"""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, gaps_in, small

from dynamo.coordination.writes.outcomes import APPLIED, NOT_APPLIED
from dynamo.errors import Code
from dynamo.messages.kv import GET, PUT, Failed, Get, GetResponse, Put
from dynamo.model.types import NodeId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import EMPTY_RECORD
from dynamo.repair.handoff.hints import hint_key

KEY = b"cart of alice"
LATER_MS = 1500
"""More than twice the maximum clock skew."""


class OwnerOutage:
    """Five nodes, divided into the owners of KEY and the fallback nodes `one` and `other`."""

    def __init__(self, *, hints_bytes_max: int = 1 << 20, tombstone_age_ms: int = 86_400_000):
        config = small(5)
        nodes = tuple(
            replace(node, limits=replace(node.limits, hints_bytes_max=hints_bytes_max))
            for node in config.nodes
        )
        tables = tuple(replace(table, sloppy=table.id != SESSION) for table in config.tables)
        timing = replace(config.timing, tombstone_age_ms=tombstone_age_ms)
        self.cluster = DiskCluster(5, replace(config, nodes=nodes, tables=tables, timing=timing))
        order = self.cluster.ring.owners[self.cluster.place(KEY)[0]]
        self.owners, (self.one, self.other) = list(order[:3]), order[3:]
        self.cluster.pass_ms(LATER_MS)

    def crash_owners(self) -> OwnerOutage:
        for owner in self.owners:
            self.cluster.crash(owner)
        return self

    def heal(self) -> None:
        """Restart the owners and wait for hinted handoff."""
        for owner in self.owners:
            self.cluster.start(owner)
        self.cluster.pass_ms(3000)
        assert not any(self.hint_count(node) for node in self.cluster.machines)

    def hint_count(self, node: NodeId) -> int:
        return self.cluster.kernel(node).hints.count()

    def owner_values(self) -> list[list[bytes]]:
        records = [self.cluster.record(owner, KEY) for owner in self.owners]
        return [sorted(value.payload or b"" for value in record.values) for record in records]


@pytest.mark.slow
def test_write_succeeds_and_reaches_the_restarted_owners() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"apples"))
    assert (world.hint_count(world.one), world.hint_count(world.other)) == (1, 1)
    assert cluster.machines[world.one].metrics.fallback_coordinations == 1
    world.heal()
    assert world.owner_values() == [[b"apples"]] * 3


@pytest.mark.slow
def test_fallback_nodes_serve_reads_from_hints() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    context = done(cluster.put(world.one, KEY, b"apples"))
    assert cluster.values(world.one, KEY) == [b"apples"]
    assert cluster.values(world.other, KEY) == [b"apples"]
    done(cluster.put(world.other, KEY, b"pears", context))
    assert cluster.values(world.one, KEY) == [b"pears"]
    world.heal()
    assert world.owner_values() == [[b"pears"]] * 3


def test_read_without_hints_fails_instead_of_returning_not_found() -> None:
    world = OwnerOutage().crash_owners()
    world.cluster.feed_message(world.one, Get(GET, 900, 0, 0, CART, KEY, b"", 2))
    world.cluster.settle()
    answer = world.cluster.answers[900]
    assert isinstance(answer, Failed)
    assert Code(answer.code) is Code.QUORUM_NOT_REACHED


@pytest.mark.slow
def test_blind_write_becomes_a_sibling_of_the_owners_value() -> None:
    world = OwnerOutage()
    done(world.cluster.put(world.owners[0], KEY, b"before"))
    world.crash_owners()
    done(world.cluster.put(world.one, KEY, b"meanwhile"))
    world.heal()
    assert world.owner_values() == [[b"before", b"meanwhile"]] * 3


@pytest.mark.slow
def test_context_from_before_the_outage_is_honoured() -> None:
    world = OwnerOutage()
    context = done(world.cluster.put(world.owners[0], KEY, b"before"))
    world.crash_owners()
    done(world.cluster.put(world.one, KEY, b"after", context))
    world.heal()
    assert world.owner_values() == [[b"after"]] * 3


def test_w_nodes_are_still_required() -> None:
    world = OwnerOutage().crash_owners()
    world.cluster.crash(world.other)
    refused = world.cluster.put(world.one, KEY, b"apples")
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.QUORUM_NOT_REACHED, False)
    assert (refused.needed, refused.got, len(refused.causes)) == (2, 0, 3)
    assert world.hint_count(world.one) == 0


def test_reachable_owner_is_preferred_as_coordinator() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    cluster.start(world.owners[2])
    done(cluster.put(world.one, KEY, b"apples"))
    assert cluster.machines[world.one].metrics.fallback_coordinations == 0
    assert cluster.record(world.owners[2], KEY).values


@pytest.mark.parametrize("table", [CART, SESSION])
def test_strict_write_requires_owners(table: int) -> None:
    world = OwnerOutage()
    cluster = world.cluster
    owners = cluster.ring.owners[cluster.place(KEY, SESSION)[0]][:3]
    for node in owners if table == SESSION else world.owners:
        cluster.crash(node)
    at = next(node for node, machine in cluster.machines.items() if machine.kernel is not None)
    refused = cluster.put(at, KEY, b"apples", table=table, strict=table == CART)
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.NOT_SERVING, False)


@pytest.mark.slow
def test_fallback_does_not_supersede_its_delivered_hint() -> None:
    """The first hint reaches W owners and is deleted before the second write."""
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"first"))
    cluster.start(world.owners[0])
    cluster.pass_ms(3000)
    record = cluster.record(world.owners[0], KEY)
    assert [value.payload for value in record.values] == [b"first"]
    assert world.hint_count(world.one) == 1, "the absent owners may have lost their disks"
    cluster.start(world.owners[1])
    cluster.pass_ms(3000)
    assert world.hint_count(world.one) == 0
    cluster.crash(world.owners[0])
    cluster.crash(world.owners[1])
    done(cluster.put(world.one, KEY, b"second"))
    world.heal()
    assert world.owner_values() == [[b"first", b"second"]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stop", "crash"])
def test_restarted_fallback_does_not_supersede_its_earlier_write(how: str) -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"first"))
    getattr(cluster, how)(world.one)
    cluster.start(world.one)
    boot = cluster.machines[world.one].boot
    assert boot is not None
    assert boot.unclean_boot == boot.boot_count == 2, "it may have lost track of earlier dots"
    cluster.pass_ms(LATER_MS)
    done(cluster.put(world.one, KEY, b"second"))
    world.heal()
    assert world.owner_values() == [[b"first", b"second"]] * 3


def test_durable_hint_is_readable_after_a_crash() -> None:
    world = OwnerOutage().crash_owners()
    done(world.cluster.put(world.one, KEY, b"apples"))
    for node in (world.one, world.other):
        world.cluster.crash(node)
        world.cluster.start(node)
    assert world.cluster.values(world.one, KEY) == [b"apples"]


def test_hint_is_replicated_only_after_the_local_sync() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    cluster.machines[world.one].disk_stopped = True
    id = cluster.begin_put(world.one, KEY, b"apples", settle=True)
    assert id not in cluster.answers
    assert cluster.sent["HintPut"] == 0
    cluster.machines[world.one].disk_stopped = False
    cluster.settle()
    done(cluster.answers[id])
    assert cluster.sent["HintPut"] == 1


@pytest.mark.slow
def test_retry_is_applied_once() -> None:
    world = OwnerOutage()
    cluster = world.cluster
    operation = cluster.operation()
    done(cluster.put(world.owners[0], KEY, b"apples", operation=operation))
    world.crash_owners()
    cluster.feed_message(
        world.one, Put(PUT, 901, 0, 0, CART, KEY, b"", None, b"apples", operation, 0, False, True)
    )
    cluster.settle()
    done(cluster.answers[901])
    world.heal()
    assert cluster.values(world.owners[1], KEY) == [b"apples"]


@pytest.mark.slow
def test_fallback_rejects_a_write_reported_as_not_applied() -> None:
    world = OwnerOutage()
    cluster, operation = world.cluster, world.cluster.operation()
    assert cluster.outcome(world.owners[0], KEY, operation) == NOT_APPLIED
    world.crash_owners()
    refused = cluster.put(world.one, KEY, b"late", operation=operation)
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.NOT_SERVING, False)
    cluster.pass_ms(LATER_MS)
    done(cluster.put(world.one, KEY, b"new"))
    world.heal()
    assert world.owner_values() == [[b"new"]] * 3


def test_restarted_fallback_still_rejects_a_fenced_write() -> None:
    world = OwnerOutage()
    cluster, operation = world.cluster, world.cluster.operation()
    assert cluster.outcome(world.owners[0], KEY, operation) == NOT_APPLIED
    cluster.crash(world.one)
    cluster.start(world.one)
    world.crash_owners()
    refused = cluster.put(world.one, KEY, b"late", operation=operation)
    assert isinstance(refused, Failed)
    assert Code(refused.code) is Code.NOT_SERVING


def test_operation_older_than_the_tombstone_age_is_rejected() -> None:
    world = OwnerOutage(tombstone_age_ms=2000)
    operation = world.cluster.operation()
    world.crash_owners().cluster.pass_ms(2001)
    refused = world.cluster.put(world.one, KEY, b"old", operation=operation)
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.WRITE_TOO_OLD, False)


def test_hint_limit_applies_to_the_coordinators_own_hints() -> None:
    world = OwnerOutage(hints_bytes_max=100).crash_owners()
    refused = world.cluster.put(world.one, KEY, b"apples")
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.NOT_SERVING, False)
    assert "hints full" in refused.message


@pytest.mark.slow
def test_outcome_is_known_during_handoff() -> None:
    world = OwnerOutage().crash_owners()
    cluster, operation = world.cluster, world.cluster.operation()
    done(cluster.put(world.one, KEY, b"apples", operation=operation))
    for owner in world.owners:
        cluster.start(owner)
    assert cluster.outcome(world.owners[0], KEY, operation) == APPLIED
    cluster.pass_ms(3000)
    assert world.owner_values() == [[b"apples"]] * 3


@pytest.mark.slow
def test_concurrent_writes_on_fallback_nodes_become_siblings() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"one"))
    done(cluster.put(world.other, KEY, b"other"))
    done(cluster.put(world.one, KEY, b"third"))
    cluster.feed_message(world.one, Get(GET, 902, 0, 0, CART, KEY, b"", 2))
    cluster.settle()
    read = cluster.answers[902]
    assert isinstance(read, GetResponse)
    assert sorted(read.payloads) == [b"one", b"other", b"third"]
    world.heal()
    assert world.owner_values() == [[b"one", b"other", b"third"]] * 3


def test_fallback_stores_only_hints() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"apples"))
    assert not cluster.record(world.one, KEY).values
    hints = cluster.kernel(world.one).hints.page(world.owners[0], cluster.place(b"")[1][:0])
    assert [decode_record(hint.record).values[0].payload for hint in hints] == [b"apples"]


@pytest.mark.slow
def test_fallback_does_no_read_repair() -> None:
    """Neither a failed write nor a divergent read may queue a repair."""
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"one"))
    cluster.machines[world.other].disk_stopped = True
    id = cluster.begin_put(world.one, KEY, b"partial", settle=True)
    while id not in cluster.answers:
        cluster.pass_ms(1)
    assert cluster.kernel(world.one).status()["repairs_queued"] == 0
    failed = cluster.answers[id]
    assert isinstance(failed, Failed)
    assert failed.unknown
    cluster.crash(world.other)
    cluster.start(world.other)
    assert cluster.values(world.one, KEY) == [b"one", b"partial"]
    for node in (world.one, world.other):
        assert cluster.kernel(node).status()["repairs_queued"] == 0
        assert not cluster.record(node, KEY).values
    world.heal()
    assert world.owner_values() == [[b"one", b"partial"]] * 3


def test_write_onto_a_corrupt_hint_is_rejected() -> None:
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    done(cluster.put(world.one, KEY, b"apples"))
    engine = cluster.machines[world.one].engine
    assert engine is not None
    place = hint_key(world.owners[0], cluster.place(KEY)[1])
    engine.put(place, encode_record(EMPTY_RECORD)[:-1] + b"\xff", None)
    cluster.settle()
    refused = cluster.put(world.one, KEY, b"pears")
    assert isinstance(refused, Failed)
    assert (Code(refused.code), refused.unknown) == (Code.NOT_SERVING, False)
    assert cluster.kernel(world.one).status()["repairs_queued"] == 0


def test_items_of_one_partition_get_no_gap_after_their_first_write() -> None:
    """The two items draw their dots from one sequence."""
    world = OwnerOutage().crash_owners()
    cluster = world.cluster
    partition = cluster.place(KEY)[0]
    other = next(key for n in range(10_000) if cluster.place(key := b"%d" % n)[0] == partition)
    contexts = {KEY: b"", other: b""}
    for number in range(20):
        for key in (KEY, other):
            contexts[key] = done(cluster.put(world.one, key, b"%d" % number, contexts[key]))
    assert [gaps_in(context) for context in contexts.values()] == [1, 1]


@pytest.mark.slow
def test_outcome_coordinator_also_remembers_the_fence() -> None:
    world = OwnerOutage()
    cluster, operation = world.cluster, world.cluster.operation()
    assert cluster.outcome(world.owners[0], KEY, operation) == NOT_APPLIED
    denied = cluster.kernel(world.owners[0]).state.fenced
    assert denied.may_cover(cluster.place(KEY)[1], operation, 0)
