"""The steps of a put whose owners are down, full or slow (Dynamo paper, section 4.6).

On a sloppy table another node then stores the owner's copy as a *hint*, and hands it over later.
`fallbacks` chooses these nodes. If no owner is reachable, the coordinator is one (`non_owner`).

Invariant: a hint is sent only after the local copy is durable. It is therefore never the only copy
of a dot whose gap the owners, including this node, could agree to close
(design/repair.md#hinted-handoff, design/records.md#closing-gaps).
"""

from dynamo.component import Decision
from dynamo.coordination.failures import NO_OWNER, UNREACHABLE
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.building.crdt import STALE_FOR_REMOVAL
from dynamo.coordination.writes.building.write import BuiltRecord
from dynamo.coordination.writes.fallbacks import Fallbacks
from dynamo.coordination.writes.fence_guard import may_be_fenced
from dynamo.coordination.writes.non_owner import HintStore, assign_non_owner_slots, is_old
from dynamo.coordination.writes.pending_put import PendingPut
from dynamo.coordination.writes.record_builder import build_record
from dynamo.errors import Code, Failure
from dynamo.messages.events import Send
from dynamo.messages.kv import HINT_PUT, HintPut, Put
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes


def skip_absent_owners(state: CoordinatorState, put: PendingPut) -> Failure | None:
    """Plan hints for disconnected and silent owners, or return that too few nodes are left."""
    owners = put.pending
    peers = state.peers
    put.pending = present = [node for node in owners if node in peers.up or node == state.me]
    put.causes = [(node, UNREACHABLE) for node in owners if node not in present]
    put.asked = candidates = len(present)
    if (fallbacks := _find_fallbacks(state, put)) is not None:
        # A silent owner may still acknowledge, so it gets only a fallback node that is left over.
        fallbacks.absent = [node for node in owners if node not in present]
        fallbacks.absent += [node for node in present if node in peers.silent]
        candidates += fallbacks.left(peers.up) if put.causes else 0
    needed = put.needed
    if put.causes and put.joint is not None:
        needed = put.joint.count_needed(present, is_sloppy=put.is_sloppy)
    if candidates < needed:
        return Failure(
            Code.QUORUM_NOT_REACHED, needed=needed, asked=candidates, causes=tuple(put.causes)
        )
    return None


def build_as_fallback(
    state: CoordinatorState, hints: HintStore, put: PendingPut, request: Put, wall_ms: int
) -> BuiltRecord | Failure:
    """Admit a put that reaches no owner, and build its record on this node's hints."""
    me = state.me
    key = put.key
    owners = tuple(put.pending)
    skew_ms = state.timing.skew_ms_max
    partition = partition_of_key(key)
    causes = tuple([(node, UNREACHABLE) for node in owners])
    order = state.fallbacks(partition, state.tables[request.table])
    put.fallbacks = fallbacks = assign_non_owner_slots(me, owners, order)
    put.pending = [me]
    put.asked = 1
    put.causes = list(causes)
    put.is_owner = False
    put.is_sloppy = True
    if (candidates := fallbacks.possible([me], state.peers.up)) < put.needed:
        return Failure(Code.QUORUM_NOT_REACHED, needed=put.needed, asked=candidates, causes=causes)
    no_owner = Failure(Code.NOT_SERVING, NO_OWNER, causes=causes)
    if any(me in at and count_nodes(at) >= put.needed for at in state.rings.outsiders):
        return no_owner  # Every copy could be on a node that the end of the change removes.
    if request.retried:  # It may predate this run, and a lone node's clock may be behind.
        state.fenced.begin(wall_ms)
    # The clock may have been ahead at the start, and then its reading would refuse new writes.
    started_ms = wall_ms - state.peers.clocks.measure_uptime_ms()
    if may_be_fenced(state, key, request.operation, started_ms):
        return no_owner
    if is_old(request.operation, wall_ms - state.timing.tombstone_age_ms + skew_ms):
        message = "the operation is too old to deduplicate here; retry when an owner is up"
        return Failure(Code.WRITE_TOO_OLD, message)
    record, error = hints.everything(key)
    if error:
        return no_owner._replace(message=f"{NO_OWNER}; this node: {error}")
    built = build_record(state, request, partition, key, wall_ms, lambda _: record)
    if isinstance(built, Failure):
        # A fallback cannot repair its copy, so the client should try another node.
        lacking = built.code is Code.CORRUPT_DATA or built is STALE_FOR_REMOVAL
        return built._replace(code=Code.NOT_SERVING) if lacking else built
    if cause := hints.refuses(fallbacks.slot(me), key, len(built.data)):
        return no_owner._replace(message=f"{NO_OWNER}; this node: {cause}")
    if (full := state.admission.enter(put.source)) is not None:
        return full
    state.identity.note_hinted_dot(partition)
    state.metrics.fallback_coordinations += 1
    return built


def fill_slot(state: CoordinatorState, put: PendingPut, node: NodeId) -> list[Decision]:
    """Count a copy for the owner that `node` is or replaces. The local one releases the hints."""
    fallbacks = put.fallbacks
    owner = node if fallbacks is None else fallbacks.slot(node)
    if put.joint is not None:
        put.joint.add_copy(node, owner)
    if fallbacks is None:
        return []
    for other in fallbacks.in_slot(owner, put.pending):
        put.pending.remove(other)
        put.causes.append((other, "slow"))
    if owner in fallbacks.absent:
        fallbacks.absent.remove(owner)
    return _send_hints(state, put, fallbacks) if node == state.me else []


def replace_failed(state: CoordinatorState, put: PendingPut, node: NodeId) -> list[Decision]:
    """Send a failed node's copy to a fallback, unless another is pending for the same owner."""
    if node == state.me or (fallbacks := _find_fallbacks(state, put)) is None:
        return []
    owner = fallbacks.slot(node)
    if owner not in fallbacks.absent and not fallbacks.in_slot(owner, put.pending):
        fallbacks.absent.append(owner)
    return _send_hints(state, put, fallbacks)


def replace_slow(state: CoordinatorState, put: PendingPut) -> list[Decision]:
    """Add fallbacks for slow owners, whose own acknowledgements still count."""
    if (fallbacks := _find_fallbacks(state, put)) is None or state.me in put.pending:
        return []
    lagging = fallbacks.lagging(put.pending, state.peers.silent)
    fallbacks.absent += [owner for owner in lagging if owner not in fallbacks.absent]
    return _send_hints(state, put, fallbacks)


def _find_fallbacks(state: CoordinatorState, put: PendingPut) -> Fallbacks | None:
    """Return None for a strict write."""
    if put.fallbacks is None and put.is_sloppy:
        table = state.tables[table_of_key(put.key)]
        put.fallbacks = Fallbacks(state.fallbacks(partition_of_key(put.key), table))
    return put.fallbacks


def _send_hints(state: CoordinatorState, put: PendingPut, fallbacks: Fallbacks) -> list[Decision]:
    """Send a hint for each absent owner, provided that the local copy is durable.

    A hint has the put's id, so `PutCoordinator.acknowledge` counts its response like an owner's.
    """
    hints: list[Decision] = []
    if state.me in put.pending:
        return hints
    absent = fallbacks.absent
    fallbacks.absent = []
    built = put.built
    for owner in absent:
        if (node := fallbacks.next(state.peers.up, state.peers.silent)) is None:
            break
        fallbacks.owner_of[node] = owner
        put.pending.append(node)
        put.asked += 1
        hints.append(Send(node, HintPut(HINT_PUT, put.id, put.key, built.data, built.base, owner)))
    return hints
