"""Bring a stopped node's quarantined stores back into service.

Sources are only read. Metadata is written after all records, and sources are renamed last, so an
interrupted recovery can be run again. So can one that had to leave out the only copies of items. If
registers need a round, the running node renames the sources instead (`reinstate`).
"""

import time
from collections.abc import Mapping
from functools import cache, partial
from hashlib import blake2b
from pathlib import Path
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import StorageFailed
from dynamo.membership.reconfiguration.epochs import EpochState
from dynamo.membership.reconfiguration.paxos import Acceptor
from dynamo.membership.upgrade import has_protocol_10
from dynamo.model.types import Actor, NodeId, TableId
from dynamo.model.workers import count_nodes
from dynamo.repair.recovery.boot import IDENTITY, DiskState, boot
from dynamo.security.removals import merge_policies
from dynamo.security.replication import POLICY, load_policy
from dynamo.storage.erasure import ERASURE
from dynamo.storage.offline import Findings, OfflineStore, read_store, verify_store
from dynamo.storage.opening import open_engine
from dynamo.storage.port import Engine, EngineOptions
from dynamo_node.recovery import metadata, quarantine
from dynamo_node.recovery.metadata import NodeMetadata, Partitions
from dynamo_node.recovery.plan import Plan, StorePlan, TablePlan, save_plan
from dynamo_node.recovery.records import flush, merge_records
from dynamo_node.recovery.selection import (
    Omission,
    Overrides,
    Selection,
    find_newest_stamp,
    list_unreplicated,
)
from dynamo_node.runtime.directory import node_directory, read_owner

_OPTIONS = EngineOptions(disk_reserve_bytes=0)


class Omitted(NamedTuple):
    """Records that were left out for one reason."""

    table: str
    """Empty for all tables."""
    reason: Omission
    records: int


class SourceReport(NamedTuple):
    """What was recovered from one quarantined store."""

    path: Path
    findings: Findings
    merged: int
    conflicts: list[str]
    """Tables that were left out because the current schema has no place for them."""
    omitted: tuple[Omitted, ...] = ()
    has_audit_log: bool = False
    """An audit log is a hash chain, which cannot be merged into another."""
    pending: Mapping[TableId, TablePlan] = {}
    """The registers that the node reinstates once it runs."""

    @property
    def has_only_copies(self) -> bool:
        """Whether records were left out that exist nowhere else."""
        return any(each.reason.loses_data for each in self.omitted)


class RecoveryReport(NamedTuple):
    """The result for one node."""

    sources: list[SourceReport]
    partitions_missing: int
    """Partitions that the node must still copy from other replicas."""


def recover_node(
    root: Path,
    *,
    merge_all: bool = False,
    despite_deletes: bool = False,
    keyring: Keyring | None = None,
) -> RecoveryReport:
    """Merge the quarantined stores of `root` into its store, after quarantining a damaged one.

    `merge_all`: include rebuilt partitions, ended memberships and stores recovered before.
    `despite_deletes`: include only copies whose tombstones may have been collected since.
    Raises CannotStart if the node is running, DiskFull, StorageFailed, KeyUnavailable.
    """
    node = read_owner(root)
    with node_directory(root):
        reason = quarantine.confirm_marker(root, keyring)
        if reason is None:
            reason = next(iter(verify_store(str(root), keyring).problems), None)
        if reason is not None:
            quarantine.move_aside(root, reason)
        stores = quarantine.list_stores(root, include_recovered=merge_all)
        if not stores:
            return RecoveryReport([], 0)
        for path in stores:
            with read_store(str(path), keyring):
                pass  # a missing key must stop the recovery before it creates a plaintext store
        engine, _ = open_engine(str(root), _OPTIONS, keyring, has_protocol_10)
        try:
            engine.put_meta(ERASURE, b"")  # The merge may bring back rows of an erased table.
            overrides = Overrides(merge_all, despite_deletes)
            merger, reports, plans = _Merger(node, engine, overrides), [], []
            for path in stores:
                with read_store(str(path), keyring) as source:
                    stamp = find_newest_stamp(source) if merger.may_be_missed(source) else 0
                with read_store(str(path), keyring) as source:
                    reports.append(merger.merge_store(path, source, stamp))
                plans.append(StorePlan(path.name, stamp, dict(reports[-1].pending)))
            missing = merger.commit()
        finally:
            engine.close()  # not a clean stop: either store may have ended in a crash
        is_complete = not any(each.has_only_copies for each in reports)
        is_pending = any(each.tables for each in plans)
        save_plan(root, Plan(plans, overrides.accepts_deleted, is_complete) if is_pending else None)
        if is_pending or not is_complete:
            return RecoveryReport(reports[::-1], missing)
        # Oldest first: an older store must never be judged without its successor.
        kept = [each._replace(path=quarantine.mark_recovered(each.path)) for each in reports[::-1]]
        return RecoveryReport(kept, missing)


class _Merger:
    """Merges stores from the newest to the oldest; each one limits what the next may add."""

    def __init__(self, node: NodeId, engine: Engine, overrides: Overrides) -> None:
        self._node = node
        self._engine = engine
        self._overrides = overrides
        self._current = metadata.read_metadata(node, engine.get_meta)
        self._successor = self._current
        self._has_started_over = self._current is not None and self._current.started_over()
        self._rebuilt: Partitions = frozenset()
        self._is_complete = True
        self._membership_ended = False

    def may_be_missed(self, source: OfflineStore) -> bool:
        """Return whether the node has started over, or a table has N=1 in either store."""
        if self._has_started_over:
            return True
        stores = metadata.read_metadata(self._node, source.states.get), self._current
        return any(list_unreplicated(each) for each in stores if each is not None)

    def merge_store(self, path: Path, source: OfflineStore, newest_stamp: int) -> SourceReport:
        self._membership_ended |= quarantine.is_from_ended_membership(path)
        if self._membership_ended and not self._overrides.merge_all:
            findings = source.verify()
            return SourceReport(
                path, findings, 0, [], (Omitted("", Omission.ENDED, findings.records),)
            )
        stored = metadata.read_metadata(self._node, source.states.get)
        old = stored or self._current
        if old is None:
            raise StorageFailed(
                f"the ring and tables of {path} are unreadable; "
                "start the node once, stop it, and run recover again"
            )
        current = self._current or self._start_incarnation(old)
        if self._successor is not None:
            self._rebuilt |= metadata.rebuilt_partitions(self._successor, old)

        combined = metadata.merge_metadata(current, old, is_complete=False)
        topology = combined.topology
        conflicts = metadata.find_conflicts(topology, old.topology)
        ids = {table.id for table in old.topology.schema.tables if table not in conflicts}
        tables = [table for table in topology.schema.tables if table.id in ids]
        selection = Selection(
            old,
            combined,
            self._rebuilt,
            self._engine.get_meta,
            newest_stamp,
            self._overrides,
            has_started_over=self._has_started_over,
        )
        rename = cache(partial(_name_writer, self._node, old.identity))
        merged, counts, selected = merge_records(
            self._engine, source.records(), tables, selection, rename
        )

        # A single node has no replica to wait for: what is readable is all there is.
        is_lossy = bool(source.findings.problems) and count_nodes(topology.members) > 1
        if is_lossy or self._membership_ended or quarantine.is_recovered(path):
            self._is_complete = False
        self._successor = stored or self._successor
        self._has_started_over |= old.was_forced()  # without the stores that are merged next
        usable = old._replace(
            missing=old.missing if self._overrides.merge_all else old.missing | self._rebuilt
        )
        self._current = metadata.merge_metadata(current, usable, is_complete=self._is_complete)
        if merged or self._current != current:
            self._put(metadata.merge_watermarks(self._engine.get_meta, source.states.get, topology))
        if (policy := load_policy(source.states.get)).version:
            present, actor = load_policy(self._engine.get_meta), f"recovery {time.time_ns()}"
            self._put({POLICY: merge_policies(present, policy, actor).encoded})
        names = {table.id: table.name for table in old.topology.schema.tables}
        conflicting = {table.id for table in conflicts}
        omitted = tuple(
            Omitted(names.get(id, f"#{id}"), Omission.CONFLICT if id in conflicting else why, count)
            for (id, why), count in counts.items()
        )
        has_audit_log = any(name.startswith("audit ") for name in source.states)
        left_out = [each.name for each in conflicts]
        pending = {id: TablePlan(names[id], frozenset(each)) for id, each in selected.items()}
        return SourceReport(
            path, source.findings, merged, left_out, omitted, has_audit_log, pending
        )

    def commit(self) -> int:
        """Write the merged metadata in one log group; return the number of missing partitions."""
        if self._current is None:
            return 0
        flush(self._engine)
        self._put(self._current.encode())
        flush(self._engine)
        return len(self._current.missing)

    def _start_incarnation(self, old: NodeMetadata) -> NodeMetadata:
        """Make the empty store a lost disk first, in case the recovery is interrupted."""
        found = DiskState(
            fresh=False, clean=False, damaged=True, identity=None, missing=None, rolled_back=False
        )
        identity = boot(found, (), False, time.time_ns() // 1_000_000).meta()[IDENTITY]
        state = EpochState(old.topology, False, Acceptor())
        current = NodeMetadata(self._node, identity, state, old.owned())
        self._put(current.encode())
        return current

    def _put(self, values: dict[str, bytes]) -> None:
        for name, value in values.items():
            self._engine.put_meta(name, value)


def _name_writer(node: NodeId, identity: bytes, actor: Actor) -> Actor:
    """Name a former incarnation of the node. It is the same whenever that store is recovered."""
    return Actor(f"{node}/r{blake2b(identity + actor.encode(), digest_size=6).hexdigest()}")
