"""Deliberate bugs in transactional tables, each with the claim that it must break."""

import asyncio
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace
from scenarios.transaction_simulation.scenario import EAGER_CLEANUP, IMPATIENT, Plan

from dynamo.repair.backup.snapshot import SnapshotService
from dynamo.transactions import tables
from dynamo.transactions.engine import change_log, commit, edits
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.engine.indexes import IndexWriter
from dynamo.transactions.engine.items import Items
from dynamo.transactions.engine.receipts import Receipts
from dynamo.transactions.engine.recovery import CommitStatus, IntentRecovery
from dynamo.transactions.storage.envelope import decode_image, unpack
from dynamo_bench.chaos.transactions.checks import (
    CONSERVED,
    INDEXED,
    LINEARIZABLE,
    LOGGED,
    ONCE,
    RESTORED,
    SERIALIZABLE,
)
from dynamo_bench.chaos.transactions.workload import Mix
from dynamo_client import DynamoError
from dynamo_client.backups.snapshots.snapshot_writer import SnapshotSources
from dynamo_client.transactions.cluster_store import ClusterStore
from mutations.mutation import Mutation, Patch

_prepare, _install, _upgrade = edits.prepare, edits._install, edits.upgrade
_swap, _add_rows = ClusterStore.swap, IndexWriter.add
_trace_image, _begin = Items.trace_image, SnapshotSources.begin
_read_status = IntentRecovery.read_status

SHORT = Plan(bursts=4, rest_s=0.3, client_faults=(1, 6, 0, 0, 0, 0), stale_gateways=0)
TRANSFERS = SHORT._replace(mix=Mix(4, 0, 0, 2, 1, 0))
FLAGS = SHORT._replace(mix=Mix(0, 4, 1, 1, 0, 1))
KILLS, PAUSES = (1, 0, 0, 0, 0, 0), (0, 1, 0, 0, 0, 0)
ISOLATION = (0, 0, 0, 0, 0, 1)
STALE = FLAGS._replace(bursts=6, rest_s=0.8, stale_gateways=2, client_faults=PAUSES)


class Case(NamedTuple):
    claim: str
    mutation: Mutation
    plan: Plan


def build_case(claim: str, effect: str, *patches: Patch, plan: Plan, seed: int = 0) -> Case:
    return Case(claim, Mutation(effect, patches, seed=seed), plan)


async def wait(seconds: float) -> None:
    due = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, due.set)
    await due.wait()


async def begin_late_on_one_node(self: SnapshotSources, node: str, *arguments: Any) -> Any:
    """Not a bug: it widens the time in which only the holds keep the views consistent."""
    await wait(0.1 if node == "n1" else 0)
    return await _begin(self, node, *arguments)


async def swap_late(self: ClusterStore, *arguments: Any) -> Any:
    """Not a bug: intents outlive their commit long enough for later reads to meet them."""
    await wait(0.015)
    return await _swap(self, *arguments)


async def read_status_late(self: IntentRecovery, *arguments: Any) -> CommitStatus:
    """Not a bug: a reader that has met an intent asks only after the mark is gone."""
    await wait(0.06)
    return await _read_status(self, *arguments)


async def abort_without_fence(
    self: IntentRecovery, intent: Any, deadline_ms: float
) -> CommitStatus:
    status = await self.read_status(intent, deadline_ms)
    return CommitStatus.OVER if status is CommitStatus.PENDING else status


def prepare_only_changes(store: Any, item: Any, envelope: Any, fn: Any, intent: Any) -> Any:
    after, written = _prepare(store, item, envelope, fn, intent)
    return after if after.intent.is_change or envelope.image else envelope, written


async def read_once(engine: Any, targets: Any, deadline_ms: float) -> list[Any]:
    items = await commit.locate_all(engine, targets, deadline_ms)
    return [*map(decode_image, await run_all(engine.items.get(it, deadline_ms) for it in items))]


async def return_nothing(*_: Any) -> None:
    return None


async def ignore_intent(self: Items, item: Any, envelope: Any, deadline_ms: float) -> Any:
    return await _trace_image(self, item, envelope and replace(envelope, intent=None), deadline_ms)


async def trust_status(self: Items, item: Any, envelope: Any, deadline_ms: float) -> Any:
    if envelope and envelope.intent:
        status = await self._recovery.read_status(envelope.intent, deadline_ms)
        if status is CommitStatus.PENDING:
            return envelope.image, True
    return await _trace_image(self, item, envelope, deadline_ms)


def upgrade_silently(store: Any, item: Any, envelope: Any) -> Any:
    after = _upgrade(store, item, envelope)
    return after if after is envelope else replace(after, outbox=envelope.outbox)


async def swap_blindly(
    self: ClusterStore, slot: Any, payload: Any, version: int, until: float
) -> Any:
    is_applied, stored = await _swap(self, slot, payload, version, until)
    if not is_applied and self._router.view.table_by_id(slot.table).name == "tx.late":
        return await _swap(self, slot, payload, stored.version, until)
    return is_applied, stored


async def add_rows_later(self: IndexWriter, *arguments: Any) -> None:
    async def add() -> None:
        await self._background.delay(20)
        await _add_rows(self, *arguments)

    self._background.start(add())


async def write_without_recheck(
    self: Items, item: Any, fn: Any, deadline_ms: float, *, is_expiry: bool = False
) -> Any:
    def step(item: Any, envelope: Any) -> Any:
        return edits.write(self._store, item, envelope, fn, is_expiry=is_expiry)

    return await self._run(item, step, deadline_ms)


async def swap_heads_blindly(
    self: ClusterStore, slot: Any, payload: Any, version: int, until: float
) -> Any:
    """A publisher that loses the race for the head appends its batch to the winner's."""
    is_applied, stored = await _swap(self, slot, payload, version, until)
    if not is_applied and payload and stored.payload:
        with suppress(DynamoError):
            ours, theirs = (unpack(each, change_log.Head) for each in (payload, stored.payload))
            merged = change_log.pack(replace(theirs, batch=theirs.batch + ours.batch))
            return await _swap(self, slot, merged, stored.version, until)
    return is_applied, stored


def skip_expiries(
    store: Any, envelope: Any, proposal: Any, log: int, is_expiry: bool = False
) -> Any:
    return _install(store, envelope, proposal, 0 if is_expiry else log)


def drop_old_image(
    store: Any, envelope: Any, proposal: Any, log: int, is_expiry: bool = False
) -> Any:
    after = _install(store, envelope, proposal, log, is_expiry)
    if after is envelope or not log or proposal.image:
        return after
    return replace(after, outbox=(*after.outbox[:-1], replace(after.outbox[-1], old=None)))


CASES = {
    "abort without a fence": build_case(
        CONSERVED,
        "An overdue transaction's intents are removed, but it can still commit.",
        (IntentRecovery, "abort", abort_without_fence),
        plan=TRANSFERS._replace(settings=(IMPATIENT,), slow_share=0.1),
    ),
    "one-pass read transaction": build_case(
        SERIALIZABLE,
        "A read transaction reads each item once.",
        (tables, "read_together", read_once),
        plan=SHORT._replace(mix=Mix(4, 0, 0, 0, 4, 0)),
    ),
    "absent items are not claimed": build_case(
        SERIALIZABLE,
        "A condition check of an absent item leaves no intent, which allows write skew.",
        (edits, "prepare", prepare_only_changes),
        plan=SHORT._replace(mix=Mix(0, 1, 4, 0, 0, 0)),
    ),
    "receipts are ignored": build_case(
        ONCE,
        "A token is forgotten together with its commit mark.",
        (Receipts, "find", return_nothing),
        plan=TRANSFERS,
    ),
    "a lost response means not applied": build_case(
        ONCE,
        "A swap is repeated without asking for its outcome.",
        (ClusterStore, "_was_applied", return_nothing),
        plan=TRANSFERS._replace(
            mix=Mix(0, 1, 0, 0, 0, 0), clients=12, client_faults=ISOLATION, rest_s=1.5
        ),
    ),
    "reads ignore intents": build_case(
        LINEARIZABLE,
        "A read returns the old value until a committed intent is applied.",
        (Items, "trace_image", ignore_intent),
        plan=TRANSFERS._replace(mix=Mix(2, 0, 0, 6, 0, 0)),
    ),
    "a missing mark means pending": build_case(
        LINEARIZABLE,
        "A slow reader returns the old value after the commit mark was removed.",
        (Items, "trace_image", trust_status),
        plan=TRANSFERS._replace(
            mix=Mix(1, 0, 0, 8, 0, 0),
            clients=12,
            burst_s=0.5,
            settings=(
                EAGER_CLEANUP,
                (ClusterStore, "swap", swap_late),
                (IntentRecovery, "read_status", read_status_late),
            ),
        ),
    ),
    "late inserts are not logged": build_case(
        LOGGED,
        "A stale client's insert behind the backfill is taken for an item older than the log.",
        (edits, "upgrade", upgrade_silently),
        plan=STALE,
    ),
    "blind swap": build_case(
        LINEARIZABLE,
        "A conditional write that meets a conflict is sent again without its condition.",
        (ClusterStore, "swap", swap_blindly),
        plan=FLAGS,
    ),
    "index rows after the item": build_case(
        INDEXED,
        "An index row is written in the background.",
        (IndexWriter, "add", add_rows_later),
        plan=FLAGS._replace(client_faults=KILLS),
    ),
    "stale writers are not fenced": build_case(
        INDEXED,
        "A writer does not look for a new index after its write.",
        (Items, "write", write_without_recheck),
        plan=STALE,
    ),
    "stale publisher appends": build_case(
        LOGGED,
        "A publisher that loses the race for a shard still adds its batch.",
        (ClusterStore, "swap", swap_heads_blindly),
        plan=TRANSFERS,
    ),
    "expiry is not logged": build_case(
        LOGGED,
        "The deletion of an expired item leaves no record.",
        (edits, "_install", skip_expiries),
        plan=FLAGS,
    ),
    "delete without its old image": build_case(
        LOGGED,
        "The record of a deletion lacks the old image.",
        (edits, "_install", drop_old_image),
        plan=FLAGS,
    ),
    "snapshots hold no writes": build_case(
        RESTORED,
        "Transactions continue while the nodes pin their data.",
        (SnapshotService, "holds", lambda *_: ""),
        plan=TRANSFERS._replace(
            cluster=TRANSFERS.cluster._replace(nodes=6),
            burst_s=0.4,
            has_snapshot=True,
            rest_s=0.05,
            settings=((SnapshotSources, "begin", begin_late_on_one_node),),
        ),
    ),
}
