"""Compare the replicas of one item."""

from functools import partial, reduce
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.coordination.identity import SEQUENCE_BITS
from dynamo.errors import CorruptData
from dynamo.model.hlc import stamp_ms
from dynamo.model.types import NodeId
from dynamo.records.codec import decode_document_value, decode_record, live_payloads
from dynamo.records.expiry import align_expiries, live_values, strip_expired
from dynamo.records.record import EMPTY_RECORD, Record, merge
from dynamo.strong.acceptor_store import ONLY_COPIED
from dynamo.strong.register import decode_register
from dynamo_node.api.console.data.items import ItemCopies, ReplicaCopy
from dynamo_node.api.console.views.values import describe_document


class Sibling(NamedTuple):
    """A live value, and the dot of the write that stored it."""

    dot: str
    written_ms: int
    expires_ms: int | None
    payload: bytes


class ReplicaState(NamedTuple):
    """One node's record, relative to the merge of all."""

    copy: ReplicaCopy
    state: str
    """current, behind, missing, no record or unreadable. For a register also: differs, copy (not a
    vote) and read (there is no agreed value to compare it with)."""
    version: list[tuple[str, str]]
    """The version vector: each entry's short and full text."""
    siblings: list[Sibling]


class ItemState(NamedTuple):
    """What a read of all replicas would return, and what each replica holds."""

    siblings: list[Sibling]
    fields: list[tuple[str, str, str]]
    """For a CRDT document, in place of the siblings."""
    has_record: bool
    replicas: list[ReplicaState]


def compare_replicas(item: ItemCopies, table: TableConfig, now_ms: int) -> ItemState:
    """Merge the records as a coordinator would, and say which replicas lack a write."""
    if table.is_strong:
        return ItemState([], [], False, [_compare_register(copy, item) for copy in item.copies])
    records: dict[NodeId, Record] = {}
    copies = []
    for copy in item.copies:
        try:
            if copy.record is not None:
                records[copy.node] = decode_record(copy.record)
            copies.append(copy)
        except CorruptData as error:
            copies.append(copy._replace(problem=str(error)))
    join = partial(merge, rule=table.conflict_rule, window=item.window)
    merged = reduce(join, records.values(), EMPTY_RECORD)
    if table.conflict_rule == "crdt":  # an entry lives as long as its generation
        merged = align_expiries(merged)
        records = {node: align_expiries(record) for node, record in records.items()}
    replicas = [_compare(copy, records.get(copy.node), merged, now_ms) for copy in copies]
    fields = []
    if table.conflict_rule == "crdt":
        entries = map(decode_document_value, live_payloads(merged, "crdt", now_ms))
        fields = describe_document(entries)
    return ItemState(_list_siblings(merged, now_ms), fields, bool(records), replicas)


def _compare(copy: ReplicaCopy, record: Record | None, merged: Record, now_ms: int) -> ReplicaState:
    if copy.problem:
        return ReplicaState(copy, "unreadable", [], [])
    if record is None:
        return ReplicaState(copy, "missing" if live_values(merged, now_ms) else "no record", [], [])
    version = []
    for actor, counter in sorted(record.history.vector.items()):
        gaps = "".join(f", not {a}–{b}" for a, b in record.history.gaps.get(actor, ()))
        version.append((_format_dot(actor, counter), f"{actor}: up to {counter}{gaps}"))
    # Compare live values too: replicas may have closed different gaps in equal histories.
    vector = record.history.vector
    held, wanted = (set(strip_expired(each, now_ms).values) for each in (record, merged))
    is_current = (held == wanted or set(record.values) == set(merged.values)) and all(
        vector.get(actor, 0) >= counter for actor, counter in merged.history.vector.items()
    )
    state = "current" if is_current else "behind"
    return ReplicaState(copy, state, version, _list_siblings(record, now_ms))


def _compare_register(copy: ReplicaCopy, item: ItemCopies) -> ReplicaState:
    if copy.problem:
        return ReplicaState(copy, "copy" if copy.problem == ONLY_COPIED else "unreadable", [], [])
    try:
        register = decode_register(copy.record or b"")
    except CorruptData as error:
        return ReplicaState(copy._replace(problem=str(error)), "unreadable", [], [])
    expires_ms = register.expires_ms or None
    accepted = [] if register.payload is None else [Sibling("", 0, expires_ms, register.payload)]
    label = str(register.version)
    replica = ReplicaState(copy, "read", [(label, f"accepted version {label}")], accepted)
    if item.problem:
        return replica
    is_current = (register.version, register.payload) == (item.version, item.payload)
    return replica._replace(state="current" if is_current else "differs")


def _list_siblings(record: Record, now_ms: int) -> list[Sibling]:
    return [
        Sibling(
            _format_dot(value.actor, value.counter),
            stamp_ms(value.stamp),
            record.expiries.get(value.operation),
            value.payload or b"",
        )
        for value in live_values(record, now_ms)
    ]


def _format_dot(actor: str, counter: int) -> str:
    """Return `node:boot.sequence`, without the node's incarnation."""
    boot, sequence = divmod(counter, 1 << SEQUENCE_BITS)
    return f"{actor.partition('/')[0]}:{boot}.{sequence}"
