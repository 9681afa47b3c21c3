"""The cluster time: the wall clock that a node works with in place of its own.

Invariant: while at most one host's clock is wrong, a confirmed cluster time is within the skew
bound of a correct clock. Each host has one vote, however many members it runs.

    clocks known                     cluster time                       source
    three or more                    their median                       majority
    two that agree                   the local clock                    majority
    too few, after a confirmation    the last time + the monotonic time holdover
    too few, a peer is confirmed     that peer's cluster time           holdover
    two that disagree                the earlier; TTLs from the later   disputed
    only the local clock             the local clock; nothing expires   unchecked
    none since a long gap            the last time; nothing expires     unchecked
    the cluster has one host         the local clock                    local
    the same, after a step           see dynamo.model.clock_hold        holdover

All clocks are kept as offsets from the monotonic clock, so a step of one changes no other. A peer's
offset is bounded by the round trip that measured it (Cristian, 1989). No system clock is adjusted.

Each feature uses this clock:

- setting and checking TTLs in all table kinds; locks; DynamoDB expiry attributes: cluster time
- `lww` timestamps, operation ids and their deduplication window: cluster time
- tombstone GC, and the collection of deleted strong items and of index rows: cluster time; paused
  while `unchecked`
- transaction intents and idempotency tokens; change logs and DynamoDB streams: cluster time
- audit entries; how long a user's earlier idempotency tokens are recognized after a change of
  grants; region watermarks: cluster time
- backup dates, restore points, `--at "5m ago"`, retention after a backup: cluster time
- `dynamo backup prune`, which needs no cluster: the newest backup's date, or the local clock if
  that is earlier
- gateway jobs, their tokens, system backups, request signatures: cluster time
- timeouts; leases of jobs, archivers and consumer groups: monotonic clocks
- hints, audit log retention: none

See design/records.md#cluster-time.
"""

from collections.abc import Callable, Mapping
from math import inf
from statistics import median_low
from typing import Any, Final, Literal, NamedTuple

from dynamo.model.clock_hold import Hold, add_step, choose_hold, drop_elapsed, find_behind_ms
from dynamo.model.deletion_clock import LONG_DOWNTIME_MS, SAVE_INTERVAL_MS, DeletionClock
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import node_of
from dynamo.util.tuples import new_tuple

STEP_HOLD_MS: Final = 3_600_000
"""How long a cluster on one host ignores a step of its clock. Raising it leaves more time to repair
a wrong clock; lowering it follows a corrected one sooner."""
STEP_MS_MIN: Final = 20.0
"""A smaller difference between the wall and monotonic clocks is noise from reading them in turn."""
GAP_MS_MIN: Final = 2000
"""After this long without an event, the monotonic clock may have jumped, and the time must be
confirmed again. Raising it lets a longer jump expire values early; lowering it delays expiry after
shorter pauses."""
UNTIMED_GAP_MS_MIN: Final = 30_000
"""The same until `expect_timers`, for a driver that skips the timers of an idle node."""
TOLERANCE_MS_MIN: Final = 100
"""Clocks this close agree even if `skew_ms_max` is smaller."""

TimeSource = Literal["majority", "holdover", "disputed", "unchecked", "local"]


class ClockReading(NamedTuple):
    """What a node reports about its time."""

    clock_ms: int
    """The host's wall clock."""
    time_ms: int
    """The time that the node works with; 0 while it may still change by any amount."""
    is_confirmed: bool


class _Sample(NamedTuple):
    """A `ClockReading` as offsets from the local monotonic clock."""

    clock_ms: float
    time_ms: float | None
    is_confirmed: bool


class ClusterTime:
    """One node's estimate of the cluster time, from its own clock and those of its linked peers."""

    def __init__(
        self, skew_ms_max: int = 500, handshake_ms_max: int = 2000, timer_ms_max: int = 1000
    ) -> None:
        """`timer_ms_max` is the longest time between two events of an idle node."""
        self._timer_ms_max, self._has_timers = timer_ms_max, False
        self._gap_ms = max(UNTIMED_GAP_MS_MIN, 2 * timer_ms_max)
        self._last_ms, self._resumed_ms = inf, -inf
        """The monotonic times of the latest event, and of the first one after the latest gap."""
        self._tolerance_ms = max(skew_ms_max, TOLERANCE_MS_MIN)
        self._handshake_ms_max = handshake_ms_max
        self._hosts: Mapping[NodeId, str] = {}
        self._host, self.host_count = "", 1
        self._samples: dict[NodeId, _Sample] = {}
        """The newest comes last."""
        self._own_ms = inf
        self._first_own_ms: float | None = None
        self._first_ms = 0.0
        """The monotonic time of the first event."""
        self._reference_ms = 0.0
        self._is_confirmed = False
        self.is_corrected = False
        """Whether the local clock is too far from the cluster time to be used."""
        self._behind_ms = self._ahead_ms = 0
        self._recheck_ms = inf
        self._steady_until_ms = -inf
        """Before this monotonic time, no gap has passed, no decision is due and none corrects the
        local clock. Whatever may change one of those resets it."""
        self._decided_own_ms = 0.0
        """The local clock's offset at the latest decision, plus any sleep since."""
        self.hold: Hold = ()
        """The steps that a cluster on one host has yet to follow. A restart sets the saved one."""
        self.is_one_machine: Callable[[], bool] | None = None
        """Returns whether all members are known to share this clock. A driver that leaves it None
        has no `deletion` clock."""
        self.deletion: DeletionClock | None = None
        self.saved_ms = 0
        """With `deletion`, a recent time, from which that clock resumes after a reboot."""
        self.has_changed = False
        """Set when a clock may have jumped ahead, or `hold` or `deletion` changes. The caller
        clears it, saves both and compares clocks with its peers."""
        self._suspended_ms = 0.0
        self._woke_ms = -inf
        """The monotonic time of the first event after the machine's latest sleep."""
        self.source: TimeSource = "local"
        self._ttl_margin_ms = 0
        """Added to each TTL while a later clock may be the correct one."""
        self.read_suspended_ms: Callable[[], float] = float
        """Returns how long the machine has slept, which the monotonic clock leaves out."""

    def expect_timers(self) -> None:
        """Declare that every timer fires, so that even a short gap between events is suspect."""
        self._gap_ms, self._has_timers = max(GAP_MS_MIN, 2 * self._timer_ms_max), True
        self._steady_until_ms = -inf

    def set_hosts(self, me: NodeId, hosts: Mapping[NodeId, str]) -> None:
        """Set the host of each member, and drop the samples of former members."""
        self._hosts, self._host = hosts, hosts.get(me, node_of(me))
        self.host_count = len({self._host, *hosts.values()})
        self._samples = {node: each for node, each in self._samples.items() if node in hosts}
        self._recheck_ms = self._steady_until_ms = -inf
        if self.host_count > 1 and self.source == "local":
            self.source = "holdover" if self._is_confirmed else "unchecked"

    def convert(self, local: Instant) -> Instant:
        """Return a reading of the local clocks with the cluster time as its wall time."""
        monotonic_ms, wall_ms = local
        if (
            monotonic_ms >= self._steady_until_ms
            or abs(wall_ms - monotonic_ms - self._own_ms) > STEP_MS_MIN
        ):
            return self._reconsider(local)
        self._last_ms = monotonic_ms
        return local

    def _reconsider(self, local: Instant) -> Instant:
        monotonic_ms, wall_ms = local
        own_ms = wall_ms - monotonic_ms
        if monotonic_ms - self._last_ms > self._gap_ms and self.host_count > 1:
            self._distrust(monotonic_ms)
        self._last_ms = monotonic_ms
        if abs(own_ms - self._own_ms) > STEP_MS_MIN or monotonic_ms >= self._recheck_ms:
            self._own_ms = own_ms
            self._skip_suspension()
            self._decide(monotonic_ms)
        if self.is_corrected:
            return new_tuple(Instant, (monotonic_ms, int(monotonic_ms + self._reference_ms)))
        self._steady_until_ms = min(monotonic_ms + self._gap_ms, self._recheck_ms)
        return local

    def peek_ms(self, local: Instant) -> int:
        """Return the cluster time without changing any state, so that any thread may call it."""
        monotonic_ms, wall_ms = local
        if self._first_own_ms is None:
            return wall_ms
        if not self.is_corrected and abs(wall_ms - monotonic_ms - self._own_ms) <= STEP_MS_MIN:
            return wall_ms
        return int(monotonic_ms + self._offset_ms)

    def report(self, now: Instant) -> ClockReading:
        """Return this node's reading for a peer. `now` is the latest result of `convert`."""
        clock_ms = int(now.monotonic_ms + self._own_ms) if self.is_corrected else now.wall_ms
        return ClockReading(clock_ms, now.wall_ms if self._is_confirmed else 0, self._is_confirmed)

    def read_confirmed_ms(self, local: Instant) -> int:
        """Return the cluster time, or 0 while it may still change by any amount."""
        wall_ms = self.convert(local).wall_ms
        return wall_ms if self._is_confirmed else 0

    def learn(self, node: NodeId, reading: ClockReading, took_ms: float, now_ms: float) -> None:
        """Record a peer's response, which has arrived at the monotonic `now_ms` after `took_ms`."""
        # A round trip across a jump would fit any time, and one across a sleep is outdated.
        if now_ms - took_ms >= self._resumed_ms and now_ms - took_ms > self._woke_ms:
            self._add(node, reading, now_ms, took_ms, took_ms / 2)

    def learn_from_handshake(self, node: NodeId, reading: ClockReading, now_ms: float) -> None:
        """Record a reading of unknown age, which cannot set a confirmed time back.

        Just after a gap it is ignored: the connection may have waited throughout a pause.
        """
        if self._is_confirmed:
            self._add(node, reading, now_ms, inf, 0.0)
        elif now_ms - self._handshake_ms_max >= self._resumed_ms:
            self._add(node, reading, now_ms, self._handshake_ms_max, 0.0)

    def learn_hold(self, hold: Hold, clock_ms: int, now_ms: float) -> None:
        """Agree on the hold with a peer, which sent it at the system time `clock_ms`.

        It is ignored if the clock was stepped since then. A host that has joined during the hold
        takes it only if the majority confirms the step.
        """
        offset_ms = self._reference_ms + self._held_ms
        mine_ms, may_follow = now_ms + offset_ms, self.host_count == 1 or self.source == "majority"
        if may_follow and abs(mine_ms - clock_ms) <= self._handshake_ms_max:
            chosen = choose_hold(self.hold, drop_elapsed(hold, mine_ms), self._tolerance_ms)
            if chosen != self.hold:
                self.hold, self.has_changed = chosen, True
                self._reference_ms = offset_ms - self._held_ms
                self._decide(now_ms)

    def measure_ttl_margin_ms(self, ttl_ms: int) -> int:
        """Return how far the cluster time may jump ahead during a TTL that starts now."""
        if not self.hold:
            return self._ttl_margin_ms
        end_ms = self._last_ms + self._reference_ms + self._held_ms + ttl_ms
        return max(self._held_ms - find_behind_ms(self.hold, end_ms), 0)

    def limit_deletion_ms(self, wall_ms: int) -> int:
        """Return the time by which background jobs delete at a cluster time, on any thread."""
        deletion, uptime_ms = self.deletion, self._last_ms + self._suspended_ms
        if deletion is None or uptime_ms == inf:
            return wall_ms if deletion is None else 0
        return deletion.limit_ms(wall_ms, int(uptime_ms))

    def forget(self, node: NodeId) -> None:
        """Drop the sample of a peer whose link has closed."""
        if self._samples.pop(node, None) is not None:
            self._recheck_ms = self._steady_until_ms = -inf

    def is_checked(self) -> bool:
        """Return whether the time cannot be ahead because of the local clock alone."""
        return self.source != "unchecked"

    def is_checked_at(self, monotonic_ms: float) -> bool:
        """Like `is_checked`, for a time from `peek_ms`, which may be the first after a gap."""
        has_gap = monotonic_ms - self._last_ms > self._gap_ms and self.host_count > 1
        return not has_gap and self.is_checked()

    def latest_ms(self, wall_ms: int) -> int:
        """Return the cluster time of the linked node furthest ahead, given this node's."""
        return wall_ms + self._ahead_ms

    def earliest_ms(self, wall_ms: int) -> int:
        """Return the cluster time of the linked node furthest behind, given this node's."""
        return wall_ms + self._behind_ms

    def may_precede_elsewhere(self, past_ms: int, wall_ms: int) -> bool:
        """Return whether a host without a link to this node may have yet to reach a past time."""
        is_recent = wall_ms - past_ms <= self._tolerance_ms
        return is_recent and not (self.is_one_machine is not None and self.is_one_machine())

    def is_behind(self, node: NodeId) -> bool:
        """Return whether a peer's cluster time was far behind this node's when last sampled."""
        time_ms = self._samples[node].time_ms if node in self._samples else None
        return time_ms is not None and self._offset_ms - time_ms > self._tolerance_ms

    def correct_start_ms(self, started_ms: int) -> int:
        """Return the latest cluster time at which the local clock may have read `started_ms`."""
        if self._first_own_ms is None:
            return started_ms
        return started_ms + max(int(self._offset_ms - self._first_own_ms), 0)

    def measure_uptime_ms(self) -> int:
        """Return the monotonic time from the first event to the latest."""
        return 0 if self._first_own_ms is None else int(self._last_ms - self._first_ms)

    def measure_ahead_ms(self, node: NodeId) -> int:
        """Return how far a peer's system clock is ahead of the local one; 0 if unknown."""
        sample = self._samples.get(node)
        return 0 if sample is None else round(sample.clock_ms - self._own_ms)

    def status(self) -> dict[str, Any]:
        """Return the source of the time, and how far the system clock is ahead of that time."""
        ahead_ms = round(self._own_ms - self._reference_ms) if self.is_corrected else 0
        status = {"source": self.source, "ahead_ms": ahead_ms}
        if jump_ms := self.measure_suspect_jump_ms():
            status["deletion_behind_ms"] = jump_ms
        return status

    def measure_suspect_jump_ms(self) -> int:
        """Return the jump that deletion has yet to follow, or 0 if it looks like a usual reboot."""
        if self.deletion is None or self.is_one_machine is None:
            return 0
        _, pending_ms, until_ms = self.deletion
        is_step = until_ms > STEP_HOLD_MS
        is_long = pending_ms >= LONG_DOWNTIME_MS and self.is_one_machine()
        return pending_ms if is_step or is_long else 0

    @property
    def _offset_ms(self) -> float:
        return self._reference_ms if self.is_corrected else self._own_ms

    @property
    def _held_ms(self) -> int:
        return self.hold[0].behind_ms if self.hold else 0

    def _add(
        self, node: NodeId, reading: ClockReading, now_ms: float, age_ms_max: float, age_ms: float
    ) -> None:
        def estimate(read_ms: int, expected_ms: float) -> float:
            """Keep the expected offset unless the reading rules it out, so delays move nothing."""
            least_ms = read_ms - now_ms
            is_possible = least_ms - 1 <= expected_ms <= least_ms + age_ms_max + 1
            return expected_ms if is_possible else least_ms + age_ms

        before, mine_ms = self._samples.pop(node, None), self._offset_ms
        clock_ms = estimate(reading.clock_ms, mine_ms if before is None else before.clock_ms)
        time_ms = estimate(reading.time_ms, mine_ms) if reading.time_ms else None
        self._samples[node] = _Sample(clock_ms, time_ms, reading.is_confirmed)
        self._decide(now_ms)

    def _distrust(self, now_ms: float) -> None:
        """Drop every peer's offset, because all would have jumped with the monotonic clock."""
        self._samples.clear()
        self.source, self._is_confirmed = "unchecked", False
        self._resumed_ms, self._recheck_ms = now_ms // 1, -inf  # requests carry whole ms
        self.has_changed |= self._has_timers

    def _skip_suspension(self) -> None:
        slept_ms = self.read_suspended_ms() - self._suspended_ms
        if slept_ms > STEP_MS_MIN:
            self._suspended_ms += slept_ms
            self._reference_ms += slept_ms
            self._decided_own_ms += slept_ms
            self._woke_ms = self._last_ms
            self._samples.clear()

    def _decide(self, now_ms: float) -> None:
        self._steady_until_ms = -inf
        if self._own_ms == inf:
            return  # the local clock has not been read
        hold = self.hold
        if self._first_own_ms is None:
            self._first_ms = now_ms
            self._first_own_ms = self._decided_own_ms = self._own_ms
            self._check_saved_hold(now_ms + self._own_ms)
            self._reference_ms = self._own_ms - self._held_ms
        step_ms, self._decided_own_ms = self._own_ms - self._decided_own_ms, self._own_ms
        before_ms, was_confirmed = self._reference_ms, self._is_confirmed
        if self.host_count == 1:
            self._follow_local_clock(now_ms + self._own_ms)
        else:
            self._follow_hosts(now_ms)
        stepped_ms = self._reference_ms + self._held_ms
        self._recheck_ms = self.hold[0].until_ms - stepped_ms if self.hold else inf
        self._move_deletion_clock(now_ms)
        jump_ms = max(step_ms, self._reference_ms - before_ms if was_confirmed else 0)
        self.has_changed |= jump_ms > self._tolerance_ms or self.hold != hold
        # A correct clock is used as it is. The second, lower threshold prevents flapping.
        limit_ms = self._tolerance_ms / (4 if self.is_corrected else 2)
        self.is_corrected = abs(self._own_ms - self._reference_ms) > limit_ms
        times_ms = [each.time_ms for each in self._samples.values() if each.time_ms is not None]
        mine_ms = self._offset_ms
        self._behind_ms = int(min([mine_ms, *times_ms]) - mine_ms)
        self._ahead_ms = int(max([mine_ms, *times_ms]) - mine_ms)

    def _move_deletion_clock(self, now_ms: float) -> None:
        """It sees a held step when the hold begins, so that the two delays end together."""
        before = self.deletion, self.saved_ms
        if self.is_one_machine is not None and self._is_confirmed:
            offset_ms = int(self._reference_ms + max(self._held_ms, 0) - self._suspended_ms)
            uptime_ms = int(now_ms + self._suspended_ms)
            last = self.deletion or DeletionClock.start(
                offset_ms, uptime_ms, self.saved_ms, STEP_HOLD_MS
            )
            self.deletion = after = last.follow(offset_ms, uptime_ms, STEP_HOLD_MS)
            if after.pending_ms:
                self._recheck_ms = min(self._recheck_ms, after.until_ms - self._suspended_ms)
            time_ms = int(now_ms + self._reference_ms)
            if abs(time_ms - self.saved_ms) >= SAVE_INTERVAL_MS:
                self.saved_ms = time_ms
            left_ms = self.saved_ms + SAVE_INTERVAL_MS - time_ms
            self._recheck_ms = min(self._recheck_ms, now_ms + left_ms)
        self.has_changed |= (self.deletion, self.saved_ms) != before

    def _check_saved_hold(self, clock_ms: float) -> None:
        """Drop the hold if the clock may have been corrected while the node was down."""
        if self.hold:
            stepped_ms = self.hold[-1].until_ms - STEP_HOLD_MS
            if clock_ms < stepped_ms - self._tolerance_ms or self.hold[0].behind_ms < 0:
                self.hold = ()

    def _follow_local_clock(self, clock_ms: float) -> None:
        is_undone = self.deletion and self.deletion.is_undone_by(self._own_ms - self._suspended_ms)
        if self._is_confirmed and (self.hold or not is_undone):
            step_ms = round(self._own_ms - self._reference_ms - self._held_ms)
            if abs(step_ms) > self._tolerance_ms:
                until_ms = int(clock_ms) + STEP_HOLD_MS
                self.hold = add_step(self.hold, step_ms, until_ms, self._tolerance_ms)
        self.hold = drop_elapsed(self.hold, clock_ms)
        self._confirm("holdover" if self.hold else "local", self._own_ms - self._held_ms)

    def _follow_hosts(self, now_ms: float) -> None:
        stepped_ms = self._reference_ms + self._held_ms
        self.hold = drop_elapsed(self.hold, now_ms + stepped_ms) if self._held_ms > 0 else ()
        samples, hosts = self._samples, self._hosts
        by_host = {hosts[node]: each.clock_ms for node, each in samples.items() if node in hosts}
        clocks_ms = sorted({**by_host, self._host: self._own_ms}.values())
        count, spread_ms = len(clocks_ms), clocks_ms[-1] - clocks_ms[0]
        may_decide = not self._is_confirmed or 2 * count > self.host_count
        confirmed_ms = [each.time_ms for each in samples.values() if each.is_confirmed]
        times_ms = [each for each in confirmed_ms if each is not None]
        if may_decide and count >= 3:
            self._follow_majority(median_low(clocks_ms), stepped_ms)
        elif may_decide and count == 2 and spread_ms <= self._tolerance_ms:
            self._follow_majority(self._own_ms, stepped_ms)
        elif self._is_confirmed:
            self._confirm("holdover", self._reference_ms)
            lead_ms = max(times_ms, default=-inf) - self._reference_ms
            if lead_ms > self._tolerance_ms:  # this machine may have been paused for that long
                self._ttl_margin_ms = int(lead_ms)
        elif times_ms:
            self._confirm("holdover", median_low(times_ms))
        elif count == 2:
            self.source, self._reference_ms, self.hold = "disputed", clocks_ms[0], ()
            self._ttl_margin_ms = int(spread_ms)
        elif self.source != "disputed" and self._resumed_ms == -inf:  # a gap keeps the last time
            self.source, self._reference_ms = "unchecked", self._own_ms - self._held_ms

    def _follow_majority(self, offset_ms: float, stepped_ms: float) -> None:
        """A hold from before the cluster grew runs to its end, because TTLs were set by it."""
        if abs(offset_ms - stepped_ms) > self._tolerance_ms:
            self.hold = ()
        self._confirm("holdover" if self.hold else "majority", offset_ms - self._held_ms)

    def _confirm(self, source: TimeSource, offset_ms: float) -> None:
        self.source, self._reference_ms = source, offset_ms
        self._is_confirmed, self._ttl_margin_ms = True, 0
