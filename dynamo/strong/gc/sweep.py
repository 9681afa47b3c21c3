"""Moves expired and deleted registers towards their removal.

    expired ─▶ deleted ─▶ marked with the time ─▶ tombstone_age_ms later: removed (`removal`)

Deleting and marking are no-op rounds, as a read would run. They are decided by a quorum and appear
in change streams, and a duplicate changes nothing. The first reachable owner is in charge of a
partition. The others follow later, for the tombstones that only they have.

See design/strong-tables.md#expiry-and-locks and design/strong-tables.md#collecting-deleted-items.
"""

from collections.abc import Callable

from dynamo.component import Decision
from dynamo.due.index import DELETED_REGISTER, EXPIRING_REGISTER, MARKED_REGISTER
from dynamo.due_job import DueJob, Place, Progress, Rows, choose_interval_ms
from dynamo.messages.events import Effect
from dynamo.messages.strong import Tombstone
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.record import RETRIED_MS
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.ballot_round import VoterSet
from dynamo.strong.gc.removal import TombstoneRemoval
from dynamo.strong.home import list_home_first
from dynamo.strong.register import decode_register
from dynamo.strong.requests import CoordinatorView, StrongRequest
from dynamo.strong.stored import read_register

BACKUP_INTERVALS = 2
"""The exchange intervals that an owner leaves to each reachable owner before it."""


class RegisterSweep(DueJob):
    """The job of one of the three stages."""

    def __init__(
        self,
        stage: int,
        state: CoordinatorView,
        clock_ms: Callable[[], int],
        may_collect: Callable[[], bool],
        rewrite: Callable[[ItemKey, int, float], tuple[StrongRequest, list[Effect]]],
        removal: TombstoneRemoval,
        is_restoring: Callable[[TableId], bool],
    ) -> None:
        """`rewrite(key, mark_ms, now_ms)` starts a no-op round, which marks a deleted item."""
        self._stage, self._state, self._clock_ms = stage, state, clock_ms
        self._may_collect, self._rewrite, self._removal = may_collect, rewrite, removal
        self._is_restoring = is_restoring
        self._age_ms = {
            EXPIRING_REGISTER: 0,
            # An item in use, such as a lock, is not worth a mark.
            DELETED_REGISTER: state.timing.exchange_interval_ms,
            MARKED_REGISTER: state.timing.tombstone_age_ms,
        }[stage]
        self._rounds: list[StrongRequest] = []

    def find_cutoff_ms(self) -> int:
        return self._clock_ms() - self._age_ms

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        owners, reachable = self._list_owners(place, up)
        if self._is_restoring(place.table) or not self._is_quorum(place, reachable):
            return None
        if self._stage != EXPIRING_REGISTER and not (reachable == owners and self._may_collect()):
            return None
        rank = reachable.index(self._state.me)
        return rank * BACKUP_INTERVALS * choose_interval_ms(self._state.timing)

    def adjust_time_ms(self, place: Place, data: bytes, time_ms: int) -> int:
        """A retry of an idempotency key has a new stamp, above any floor, so its item must stay."""
        if self._stage == MARKED_REGISTER and self._age_ms < RETRIED_MS:
            register = read_register(data)
            if register.has_keys:
                retried_until_ms = (register.newest_stamp >> LOGICAL_BITS) + RETRIED_MS
                return max(time_ms, retried_until_ms - self._age_ms)
        return time_ms

    def count_in_flight(self, now_ms: float) -> int:
        self._rounds = [request for request in self._rounds if request.is_open]
        return len(self._rounds)

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        owners, reachable = self._list_owners(place, up)
        mark_ms = self._clock_ms() if reachable == owners and self._may_collect() else 0
        effects: list[Decision] = []
        tombstones: list[Tombstone] = []
        for key, data in rows:
            if self._stage == MARKED_REGISTER and _is_removable(held := Acceptor.decoded(data)):
                tombstones.append((key, held.accepted[:]))
            else:
                request, started = self._rewrite(key, mark_ms, now_ms)
                self._rounds.append(request)
                effects += started
        if tombstones:
            effects += self._removal.start(self._removal.remove(owners, tuple(tombstones)), now_ms)
        return Progress(effects, started=[key for key, _ in rows])

    def _is_quorum(self, place: Place, nodes: tuple[NodeId, ...]) -> bool:
        """During a change, a majority of each ring can be half of all owners."""
        sides = zip(self._state.rings.counted, self._state.tables[place.table].sides, strict=False)
        voters = VoterSet([ring.preference_list(place.partition, n) for ring, n in sides])
        return voters.is_quorum(nodes)

    def _list_owners(
        self, place: Place, up: set[NodeId]
    ) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """Return all owners, and those that are reachable."""
        state = self._state
        owners = list_home_first(state.rings, place.partition, state.tables[place.table])
        return owners, tuple([node for node in owners if node in up or node == state.me])


def _is_removable(held: Acceptor) -> bool:
    """Change streams find the last version through the tombstone's base (`chain`)."""
    return held.is_vote and decode_register(held.value).steps is None
