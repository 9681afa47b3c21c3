"""Chooses few coordinators for a batch (design/requests.md#batches).

Each coordinator exchanges a message with every co-owner of its items, so their number decides the
batch's cost. Finding the fewest is the set cover problem, which this approximates greedily.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.model.table_config import TableConfig
from dynamo.model.types import PartitionId
from dynamo_client._cluster.catching_up import put_current_first
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router, pick_available


def choose_coordinators(
    router: Router,
    table: TableConfig,
    quorum: int,
    partitions: list[PartitionId],
    items: list[int],
    *,
    to_write: bool,
) -> dict[Peer, list[int]]:
    """Return the `items` by coordinator. They index `partitions`, and `quorum` is their W or R."""
    now_ms = router.calls.now_ms()
    # Without overlapping quorums, a client writes and reads through each item's first owner.
    overlaps = quorum + (table.r if to_write else table.w) > table.n
    may_avoid = not to_write and (table.id, quorum) not in router.calls.unaffected_reads
    is_free = overlaps and not may_avoid and router.view.rings.has_plain_quorums(table)
    by_owners = group_by_owners(router, table, partitions, items, in_any_order=is_free)
    healthy = _find_healthy(router, now_ms) if is_free else set()
    groups: list[tuple[list[Peer], list[int]]] = []
    for group in by_owners.values():
        owners = [*router.coordinators(table, partitions[group[0]])]
        if may_avoid:
            put_current_first(router, owners, table, quorum)
        if candidates := [*filter(healthy.__contains__, owners)]:
            groups.append((candidates, group))
        elif peer := pick_available(owners, (), now_ms, to_write=to_write):
            groups.append(([peer], group))
    return _cover_items(groups)


def group_by_owners(
    router: Router,
    table: TableConfig,
    partitions: list[PartitionId],
    items: list[int],
    *,
    in_any_order: bool,
) -> dict[Any, list[int]]:
    """Group items by their preference list, or by partition if the quorums are not plain.

    `in_any_order` needs plain quorums, and makes each key the set of the group's owners.
    """
    rings, n = router.view.rings, table.serving
    if in_any_order and len(owners := router.owner_set(partitions[0], n)) == len(
        rings.ring.members
    ):
        return {owners: items}
    is_plain = rings.has_plain_quorums(table)
    find_owners = router.owner_set if in_any_order else router.owners
    groups: defaultdict[Any, list[int]] = defaultdict(list)
    for at in items:
        groups[find_owners(partitions[at], n) if is_plain else partitions[at]].append(at)
    return groups


def _find_healthy(router: Router, now_ms: float) -> set[Peer]:
    return {
        peer
        for peer in router.list_local_peers()
        if peer.link is not None
        and peer.in_flight < IN_FLIGHT_MAX
        and not (peer.is_suspect(now_ms) or peer.rejects_writes(now_ms))
    }


def _cover_items(groups: Sequence[tuple[Sequence[Peer], list[int]]]) -> dict[Peer, list[int]]:
    """Assign each group's items to some of its candidates, and return the items by coordinator.

    The candidate with the fullest message goes first. Among equals it is the least busy one, so
    that a large batch uses all nodes of a small cluster.
    """
    offers: defaultdict[Peer, set[int]] = defaultdict(set)
    shares: dict[Peer, list[int]] = {}
    for candidates, items in groups:
        if len(candidates) == 1:
            shares.setdefault(candidates[0], []).extend(items)
            continue
        for peer in candidates:
            offers[peer].update(items)

    def rank(peer: Peer) -> tuple[int, int, int]:
        return -min(len(offers[peer]), ITEMS_AT_ONCE_MAX), len(shares.get(peer, ())), peer.in_flight

    while any(offers.values()):
        best = min(offers, key=rank)
        taken = sorted(offers[best])[:ITEMS_AT_ONCE_MAX]
        shares.setdefault(best, []).extend(taken)
        for offer in offers.values():
            offer.difference_update(taken)
    return shares
