"""Which owners a read avoids because they are catching up (design/requests.md#catching-up).

Invariant: any R of the owners that a read does not avoid include as many current ones as
`Rings.count_current_needed` requires. A read that needs fewer than R avoids none if it can reach
neither a current owner nor all owners. A caller may skip this module for `Calls.unaffected_reads`.
"""

from collections.abc import Sequence
from math import inf
from typing import Final

from dynamo.limits import Timing
from dynamo.model.table_config import TableConfig
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router

REDIAL_MS: Final = Timing().reconnect_delay_ms_max
"""How long the peers of a restarted node may take to dial it."""


def list_avoided(router: Router, owners: Sequence[Peer], table: TableConfig, r: int) -> list[Peer]:
    """Return the owners whose answers do not count, and subscribe to the nodes' notices."""
    needed, id = router.view.rings.count_current_needed(table, r), table.id
    peers = (*owners, *router.links.peers.values()) if needed else ()
    behind = {peer for peer in peers if not peer.check_current(id)}
    if not behind and router.view.tables.get(id) == table:
        ages = {_has_new_link(router, peer) for peer in peers if peer.link is not None}
        if len(ages) < 2:  # otherwise one has just returned, and its notice may be on its way
            router.calls.unaffected_reads.add((id, r))
    avoided = [peer for peer in owners if peer in behind]
    if needed == r or not avoided:
        return avoided
    responsive = _list_responsive(router, owners)
    if any(peer not in behind for peer in responsive):
        avoided.sort(key=lambda peer: (peer not in responsive, peer.behind_since))
        return avoided[r - needed :]
    # With an owner missing, read the others directly: a coordinator may have no link to them.
    return avoided if len(responsive) >= table.n else []


def needs_all_owners(router: Router, owners: Sequence[Peer], table: TableConfig, r: int) -> bool:
    """Return whether a read should ask all N owners, because each is catching up and responds.

    That follows a loss of two owners out of three: the third cannot tell that it missed nothing.
    """
    avoided = list_avoided(router, owners, table, r)
    return r < table.n <= len(_list_responsive(router, avoided))


def select_current(candidates: list[Peer], avoided: list[Peer], now_ms: float) -> list[Peer]:
    """Return the candidates that a read may ask directly.

    If they are too few, it needs a coordinator, which can also use those that are catching up.
    """
    current = [peer for peer in candidates if peer not in avoided]
    if len(current) == len(candidates):
        return current
    return [peer for peer in current if not peer.is_silent(now_ms)]


def put_current_first(router: Router, owners: list[Peer], table: TableConfig, r: int) -> None:
    """Sort the coordinators of a read. One that is catching up may reach no other owner.

    A node that has just returned comes last, because its peers may not have dialed it yet. Before
    it comes the one that has been catching up longest, which may lack the most.
    """
    if avoided := list_avoided(router, owners, table, r):
        owners.sort(key=lambda peer: -peer.behind_since if peer in avoided else -inf)
    owners.sort(key=lambda peer: _has_new_link(router, peer))


def _has_new_link(router: Router, peer: Peer) -> bool:
    return peer.linked_since_s * 1000 > router.calls.now_ms() - REDIAL_MS


def _list_responsive(router: Router, peers: Sequence[Peer]) -> list[Peer]:
    now_ms = router.calls.now_ms()
    return [peer for peer in peers if peer.link is not None and not peer.is_silent(now_ms)]
