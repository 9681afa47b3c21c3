"""Merging of several replicas' responses to one range query (Dynamo paper, section 4.5).

    n1   a  b  c  d |                 truncated after d
    n2   a     c  d  e  f |           truncated after f
    n3   a  b  c  d  e  f  g          complete
         ╰── page ──╯                 ends at the smallest last key of a truncated response

Invariant: up to its end, a page has every item that any replica holds, merged across replicas.
Consecutive pages therefore equal one read of the whole range, wherever responses were truncated.
Deleted items neither end a page nor cause others to be skipped.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import Final, NamedTuple

from dynamo.config import ConflictRule
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.messages.query import NO_VOTE, Expiries, PageItem, VoteCodec, strong_item
from dynamo.model.rewinds import NO_REWINDS, Rewinds
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import decode_record, encode_context, live_payloads, pack_context
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.hidden_values import build_shown_context
from dynamo.records.plain import PlainRecord, decode_for_reading
from dynamo.records.record import Record, RetryWindow
from dynamo.ring.quorums import OwnerQuorum

NO_KEY = ItemKey(b"")

_get_vote: Final = itemgetter(1)


class RangeResponse(NamedTuple):
    """One replica's records for a prefix of the range."""

    items: tuple[tuple[ItemKey, bytes], ...]
    """Keys and records in query order."""
    more: bool
    """Whether the response is truncated, in which case it has at least one item."""


class Page(NamedTuple):
    """The merged records of a page, including tombstones."""

    items: list[tuple[ItemKey, Record | PlainRecord]]
    upto: ItemKey
    """The last key covered; empty at the end of the range."""
    differing: list[ItemKey]
    """Items for which some replica is stale."""


def merged_page(
    answers: Sequence[tuple[NodeId, RangeResponse]],
    rule: ConflictRule,
    window: RetryWindow,
    *,
    reverse: bool,
) -> Page:
    """Merge the part of the range that all responses cover. Raises CorruptData."""
    upto = _find_page_end(answers, reverse=reverse)
    first = answers[0][1]
    if len(answers) == 1 or all(answer == first for _, answer in answers):
        decode = decode_record if rule == "crdt" else decode_for_reading
        return Page([(key, decode(data)) for key, data in first.items], upto, [])
    held: dict[ItemKey, dict[NodeId, bytes]] = {}
    for node, answer in answers:
        for key, data in answer.items:
            held.setdefault(key, {})[node] = data
    items: list[tuple[ItemKey, Record | PlainRecord]] = []
    differing: list[ItemKey] = []
    for key in sorted(held, reverse=reverse):
        if _is_past(key, upto, reverse=reverse):
            break
        read = QuorumRead(OwnerQuorum(len(answers)))
        read.answers = [(node, held[key].get(node)) for node, _ in answers]
        record, behind = read.merged(rule, window)
        items.append((key, record))
        if behind:
            differing.append(key)
    return Page(items, upto, differing)


def tally_votes(
    answers: Sequence[tuple[NodeId, RangeResponse]], quorum: OwnerQuorum, *, reverse: bool
) -> tuple[list[tuple[ItemKey, bytes]], ItemKey]:
    """Return each strong item with the vote that a quorum shares, and the page's end.

    The vote is NO_VOTE if they do not agree. An item that a quorum lacks is omitted. The page ends
    where fewer than a quorum of answers reach, so one stale replica cannot shorten it.
    """
    ends = {node: answer.items[-1][0] if answer.more else NO_KEY for node, answer in answers}
    first_node, first = answers[0]
    if all(answer == first for _, answer in answers):
        return list(first.items), ends[first_node]
    reaching, upto = set(ends), NO_KEY
    for end, node in sorted([(end, node) for node, end in ends.items() if end], reverse=reverse):
        reaching.remove(node)
        if not quorum.is_met(reaching):
            upto = end
            break
    replicas = {node: dict(answer.items) for node, answer in answers}
    tallied: list[tuple[ItemKey, bytes]] = []
    for key in sorted({key for replica in replicas.values() for key in replica}, reverse=reverse):
        if _is_past(key, upto, reverse=reverse):
            break
        voters: dict[bytes | None, list[NodeId]] = {}
        for node, replica in replicas.items():
            if not _is_past(key, ends[node], reverse=reverse):
                voters.setdefault(replica.get(key), []).append(node)
        winner = next((vote for vote, nodes in voters.items() if quorum.is_met(nodes)), NO_VOTE)
        if winner is not None:
            tallied.append((key, winner))
    return tallied, upto


def has_unresolved(votes: Sequence[tuple[ItemKey, bytes]]) -> bool:
    """Return whether a tally has an item without an agreed vote."""
    return NO_VOTE in map(_get_vote, votes)


def strong_items(
    votes: Sequence[tuple[ItemKey, bytes]], codec: VoteCodec, rewinds: Rewinds
) -> tuple[tuple[PageItem, ...], Expiries]:
    """Return the live items of a tally with their values, and the unresolved ones without."""
    items: list[PageItem] = []
    expiries: Expiries = {}
    for key, vote in votes:
        decided = codec.decode(vote)
        if decided is None:
            items.append((key, (), b""))
            continue
        version, payload, expires_ms = decided
        if payload is not None:
            if rewinds is not NO_REWINDS:
                version = max(version, rewinds.find_floor(key))
            items.append(strong_item(key, version, payload))
            if expires_ms:
                expiries[key] = expires_ms
    return tuple(items), expiries


def _find_page_end(answers: Sequence[tuple[NodeId, RangeResponse]], *, reverse: bool) -> ItemKey:
    ends = [answer.items[-1][0] for _, answer in answers if answer.more]
    return (max(ends) if reverse else min(ends)) if ends else NO_KEY


def _is_past(key: ItemKey, upto: ItemKey, *, reverse: bool) -> bool:
    return upto != NO_KEY and (key < upto if reverse else key > upto)


class VisiblePage(NamedTuple):
    """A page as returned to the client."""

    items: tuple[tuple[ItemKey, tuple[bytes, ...], bytes], ...]
    """Key, siblings and context of each item that has a value."""
    upto: ItemKey
    """The last key covered; empty at the end of the range."""
    stamp: int
    """The highest operation stamp in the page."""
    expiries: Expiries


def select_visible(
    page: Page, items_max: int, bytes_max: int, rule: ConflictRule, wall_ms: int = 0
) -> VisiblePage:
    """Return up to `items_max` live items of a page; the last may exceed `bytes_max`."""
    found: list[tuple[ItemKey, tuple[bytes, ...], bytes]] = []
    expiries: Expiries = {}
    size = stamp = 0
    for key, record in page.items:
        payloads: tuple[bytes, ...]
        if isinstance(record, PlainRecord):
            value = record.values[0]
            newest, expires_ms = value.stamp, 0
            payloads = () if value.payload is None else (value.payload,)
            context = pack_context(key, (record.vector, record.gaps, newest, (value.operation,)))
        else:
            seen = build_shown_context(record, rule, wall_ms)
            newest, payloads = seen.stamp, live_payloads(record, rule, wall_ms)
            expires_ms = find_last_expiry_ms(record) if payloads else 0
            context = encode_context(key, seen) if payloads else b""
        if newest > stamp:
            stamp = newest
        if not payloads:
            continue
        if len(found) >= items_max or size >= bytes_max:
            return VisiblePage(tuple(found), found[-1][0], stamp, expiries)
        found.append((key, payloads, context))
        size += len(key) + len(context)
        if expires_ms:
            expiries[key] = expires_ms
            size += len(key)
        for payload in payloads:
            size += len(payload)
    return VisiblePage(tuple(found), page.upto, stamp, expiries)
