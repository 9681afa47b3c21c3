"""Runs a client's `OutlierDetector`: sends its probes, and marks the peers that it ejects."""

import asyncio
import logging
from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

from dynamo.messages.fitness import FITNESS_PROBE, FITNESS_REPORT, FitnessReport
from dynamo.model.outliers import PROBE_TIMEOUT_MS, OutlierDetector, Probe, compute_slow_ms
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo_client._cluster.calls import TIMER_RESOLUTION_MS, Calls
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.peer import Peer

log = logging.getLogger("dynamo_client")

PROBE_SHARE, PROBE_BURST = 0.1, 6.0
"""The successful probes that each request earns, and the most that a client saves. Raising them
lets the probes of many processes overload the nodes; lowering them finds a lossy node later."""
STALLED_TURNS_TO_LEAVE = 2
"""Raising it keeps contenders longer at a lossy node; lowering it lets a burst divide them."""


class ProbeListener(NamedTuple):
    """Receives a probe's response. A blocked caller recognizes the type, and runs it itself."""

    then: Callable[[bool], object]
    epoch: int

    def report(self, done: asyncio.Future[object]) -> None:
        self.then(shows_fitness(done.result(), self.epoch))


class SlowNodeMonitor:
    """Idle, without a task or a timer, until a request is slow or fails."""

    def __init__(self, calls: Calls, links: ConnectionPool, get_epoch: Callable[[], int]) -> None:
        """A node is unfit while it is behind the epoch that `get_epoch` returns."""
        self._calls, self._peers, self._get_epoch = calls, links.peers, get_epoch
        self._loop = asyncio.get_running_loop()
        self._detector = OutlierDetector(self, spend_budget=self._spend_budget)
        self._budget, self._counted_calls = 0.0, 0
        self._timer: asyncio.Handle | None = None
        self._probes: dict[Probe, DirectCall] = {}
        self._checks: dict[Peer, list[Callable[[Peer, bool], object]]] = {}
        """The callers that wait for each node's probe; one per open request at most."""

    def note_latency(self, peer: Peer, took_ms: float) -> None:
        """Watch the node if a request took much longer than usual."""
        if took_ms > compute_slow_ms(self._calls.median_ms, peer.rtt_ms):
            self.watch(peer)

    def watch(self, peer: Peer) -> None:
        """Start probing a node that failed a request, or left it unanswered."""
        if self._calls.failure is None and self._detector.watch(peer.node):
            self.close()
            self._timer = self._loop.call_soon(self._advance)

    def has_lasting_fault(self, peer: Peer) -> bool:
        """Return whether other clients have probably ejected the node too."""
        return peer.is_ejected and (
            peer.stalled_turns >= STALLED_TURNS_TO_LEAVE or self._detector.keeps_failing(peer.node)
        )

    def close(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def probe(self, peer: Peer, then: Callable[[bool], object]) -> DirectCall:
        """Pass to `then` whether a node is fit."""
        calls, now_ms = self._calls, self._calls.now_ms()
        kinds = FITNESS_PROBE, FITNESS_REPORT
        call = DirectCall(calls, peer, *kinds, now_ms + PROBE_TIMEOUT_MS + peer.rtt_ms, waits=True)
        calls.begin(call, now_ms, ahead=True)
        self._counted_calls += 1
        assert isinstance(call.future, asyncio.Future), "the client runs on asyncio"
        call.future.add_done_callback(ProbeListener(then, self._get_epoch()).report)
        return call

    def check(self, peer: Peer, then: Callable[[Peer, bool], object] | None = None) -> None:
        """Like `probe`, but callers share one probe, and the peer records a pass."""
        if peer not in self._checks:
            self._checks[peer] = []
            self.probe(peer, partial(self._end_check, peer, self._calls.now_ms()))
        if then is not None:
            self._checks[peer].append(then)

    def choose_alternative(self, peer: Peer) -> Peer | None:
        """Return a responsive node to compare with, for a batch whose items have many owners."""
        node = self.choose_reference(peer.node)
        return None if node is None else self._peers[node]

    def reset(self) -> None:
        """Forget the shared probes, one of which an interrupt may have lost."""
        self._checks.clear()

    def _end_check(self, peer: Peer, sent_ms: float, is_fit: bool) -> None:
        if is_fit:
            now_ms = self._calls.now_ms()
            peer.record_fitness(now_ms)
            peer.record_progress(now_ms, now_ms - sent_ms - peer.rtt_ms)
        for then in self._checks.pop(peer, ()):
            then(peer, is_fit)

    # The detector's `Candidates`

    def list_members(self) -> Collection[NodeId]:
        return self._peers.keys()

    def is_linked(self, node: NodeId) -> bool:
        return node in self._peers and self._peers[node].link is not None

    def choose_reference(self, node: NodeId) -> NodeId | None:
        """Prefer another machine, since workers share a disk, and then the nearest node."""
        now_ms = self._calls.now_ms()
        usable = [
            (node_of(peer.node) == node_of(node), peer.rtt_ms, peer.score, peer.node)
            for peer in self._peers.values()
            if peer.node != node and peer.link is not None and not peer.is_suspect(now_ms)
        ]
        return min(usable)[-1] if usable else None

    def get_round_trip_ms(self, node: NodeId) -> float:
        return self._peers[node].rtt_ms if node in self._peers else 0.0

    def get_usual_ms(self) -> float:
        return self._calls.median_ms

    def _spend_budget(self) -> bool:
        started = self._calls.count_started()
        budget = min(self._budget + PROBE_SHARE * (started - self._counted_calls), PROBE_BURST)
        self._budget, self._counted_calls = budget - (budget >= 1), started
        return budget >= 1

    def _advance(self) -> None:
        self.close()
        if self._calls.failure is not None:
            return
        now_ms = self._calls.now_ms()
        for probe in self._detector.advance(now_ms):
            self._probes[probe] = self.probe(self._peers[probe.node], partial(self._record, probe))
        for probe, call in self._probes.items():
            if not call.future.done() and not self._detector.is_awaited(probe):
                call.on_timer(now_ms)  # or the probes of a frozen node would overlap
        for node, peer in self._peers.items():
            if peer.is_ejected != (node in self._detector.ejected):
                peer.is_ejected, peer.stalled_turns = not peer.is_ejected, 0
                log.info("%s is slow; avoiding it" if peer.is_ejected else "%s has recovered", node)
        if (due_ms := self._detector.deadline()) is not None:
            self._timer = self._loop.call_at((due_ms + TIMER_RESOLUTION_MS) / 1000, self._advance)

    def _record(self, probe: Probe, is_fit: bool) -> None:
        del self._probes[probe]
        self._detector.record_probe(probe, self._calls.now_ms(), is_healthy=is_fit)
        # Deferred, so that other responses that have already arrived count before any verdict.
        self.close()
        self._timer = self._loop.call_soon(self._advance)


def shows_fitness(response: object, epoch: int) -> bool:
    """Return whether a probe has passed, for a client that knows this epoch."""
    return isinstance(response, FitnessReport) and response.is_fit and response.epoch >= epoch
