"""Construction of the components that replicate local tables between regions."""

from collections.abc import Callable, Collection
from typing import Any

from dynamo.component import Component, Decision, Handler
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.kernel.scheduler import Scheduler
from dynamo.messages import shipping
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.model.types import Instant, NodeId
from dynamo.model.watermarks import Watermarks
from dynamo.ports import UNKNOWN_TABLE
from dynamo.regions.catch_up import CatchUpResponder
from dynamo.regions.outbox import Outbox
from dynamo.regions.receiver import ShipmentReceiver
from dynamo.regions.shipper import Shipper
from dynamo.regions.state import RegionState
from dynamo.regions.watermark import NodeFacts, WatermarkService
from dynamo.regions.write_pacer import WritePacer
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.passes.service import Passes
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.replica.replica import Replica


class Shipping:
    """The shipper, the receiver and the watermarks of one epoch."""

    def __init__(
        self,
        state: CoordinatorState,
        replica: Replica,
        hints: HintStore,
        rebuild: Rebuild,
        former_owner: FormerOwnerHandoff,
        passes: Passes,
        now: Callable[[], Instant],
        previous: Shipping | None,
        *,
        is_first_run: bool,
    ) -> None:
        """The outbox carries over from the `previous` epoch. `is_first_run`: the node has just
        started for the first time, so it has acknowledged no write."""
        assert state.region is not None, "the node is in no region"
        peers, next_id = state.peers, state.shared_ids.next
        self._hints, self._rebuild, self._former_owner = hints, rebuild, former_owner
        self._view = view = RegionState(
            state.me, state.region, state.rings, state.tables, peers.up, peers.silent, state.store
        )
        self.outbox: Outbox = Outbox(state.window) if previous is None else previous.outbox
        self.outbox.set_regions(view.list_others(), is_complete=is_first_run)
        if previous is not None and not previous._list_neighbours() <= self._list_neighbours():
            for backlog in self.outbox.backlogs.values():
                backlog.invalidate()  # a member has left with its own backlogs
        state.outbox = self.outbox
        self.bounds: Watermarks = Watermarks() if previous is None else previous.bounds
        for marks in state.watermarks, self.bounds:
            marks.set_regions([(each.name, each.slot) for each in view.list_others()])
        facts = NodeFacts(
            now,
            lambda: peers.clocks.earliest_ms(now().wall_ms),
            state.timing.skew_ms_max,
            lambda: state.epoch,
            lambda: rebuild.missing() > 0,
            self._list_hinted,
            next_id,
        )
        receiver = ShipmentReceiver(view, replica, SHARED, next_id)
        passes.is_backlog_arriving = lambda: receiver.is_backlog_arriving(now().monotonic_ms)
        self._shipper = Shipper(view, self.outbox, replica, state.confirmations, SHARED, next_id)
        self.pacer: WritePacer = WritePacer(self.outbox, state.timeout_ms)
        self.components: list[Component] = [
            self._shipper,
            receiver,
            WatermarkService(
                view, self.outbox, state.watermarks, self.bounds, state.held_hints, facts
            ),
            CatchUpResponder(facts.epoch, passes, self._has_handed_off),
            self.pacer,
        ]

    def attach(self, scheduler: Scheduler) -> None:
        """Let a new write invalidate the shipper's cached deadline."""
        self.outbox.on_first_write = lambda: scheduler.wake(self._shipper)

    def _list_neighbours(self) -> set[NodeId]:
        return set(self._view.list_members(self._view.region.name))

    def _list_hinted(self) -> list[NodeId]:
        """Return the owners with hints here. Until these are readdressed, that may be any."""
        is_unknown = self._hints.needs_readdressing()
        return sorted(self._list_neighbours() if is_unknown else self._hints.kept())

    def _has_handed_off(self, sources: Collection[NodeId]) -> bool:
        if self._rebuild.missing() or self._hints.needs_readdressing():
            return False
        if not self._former_owner.has_finished() and len(sources) < len(self._list_neighbours()):
            return False  # a former owner may have the only copy besides that of an absent node
        return self._hints.kept().keys().isdisjoint(sources)


class NoShipping(Component):
    """Declines these messages on a node in no region: they can arrive with its first epoch."""

    def handlers(self) -> dict[type[Any], Handler]:
        ignored = (
            shipping.ShipmentStored,
            shipping.CopiesStored,
            shipping.ShippingReport,
            shipping.Watermark,
            shipping.HandoffRequest,
            shipping.PullRequest,
            shipping.CatchUpResponse,
        )
        return {shipping.Shipment: _refuse, **dict.fromkeys(ignored, _ignore)}


def _refuse(source: NodeId, message: shipping.Shipment, now: Instant) -> list[Decision]:
    return [Send(source, ReplicaRefused(REPLICA_REFUSED, message.id, UNKNOWN_TABLE))]


def _ignore(source: NodeId, message: object, now: Instant) -> list[Decision]:
    return []
