"""TTLs last as long as they should after a pause, which looks like a step of the wall clock."""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import SESSION, DiskCluster, done, small

from dynamo.coordination.identity import Identity
from dynamo.crdt.entries import Entry, Kind, encode_changes
from dynamo.messages.strong import (
    STRONG_GET,
    STRONG_PUT,
    STRONG_TOUCH,
    StrongGet,
    StrongPut,
    StrongTouch,
)
from dynamo.model import cluster_time
from dynamo.strong.register import ANY_VERSION, NO_VALUE, Verdict

NIGHT_MS, HOLD_MS = 8 * 3_600_000, 20_000

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_time, "STEP_HOLD_MS", HOLD_MS)


class Laptop(DiskCluster):
    """Nodes that share a clock. Without `host`, each takes itself for a host of its own."""

    def __init__(self, count: int, host: str = "laptop") -> None:
        config = small(count)
        timing = replace(config.timing, probe_interval_ms=2000, exchange_interval_ms=2000)
        self.hosts = {node.name: host or node.name for node in config.nodes}
        self.host_boot = "first"
        super().__init__(config=replace(config, timing=timing))
        by_rule = {table.conflict_rule: table.id for table in config.tables}
        self._document, self._strong = by_rule["crdt"], by_rule["strong"]
        self.count_live(b"any")

    def start_node(self, identity: Identity, *rest: Any, **options: Any) -> None:
        super().start_node(identity, *rest, **options)
        self.cores[identity.node].clock.set_hosts(identity.node, self.hosts)
        self.cores[identity.node].guard_against_clock_steps(self.host_boot)

    def step(self, ahead_ms: int) -> None:
        for machine in self.machines.values():
            machine.clock_ahead_ms = ahead_ms

    def restart(self, ahead_ms: int) -> None:
        """Set the clock while all nodes are stopped."""
        for node in list(self.cores):
            self.stop(node)
        self.step(ahead_ms)
        for node in self.machines:
            self.start(node)

    def reboot(self, ahead_ms: int, uptime_ms: int = 1000) -> None:
        for node in self.machines:
            self.stop(node)
        self.wall_origin_ms += int(self.now_ms) - uptime_ms
        self.host_boot, self.now_ms = f"{self.host_boot}+", uptime_ms
        self.restart(ahead_ms)

    def touch_strong(self, key: bytes) -> int:
        fields = self._strong, key, b"", ANY_VERSION, NIGHT_MS
        return self.ask("n1", StrongTouch(STRONG_TOUCH, self.next_id(), 0, 0, *fields)).verdict

    def count_deleted(self) -> int:
        return max(core.kernel.state.metrics.values_expired for core in self.cores.values())

    def write(self, key: bytes, ttl_ms: int, version: int = ANY_VERSION) -> None:
        """Write to three kinds of table, as a client that follows the cluster time."""
        local = self.now("n1")
        ahead_ms = self.cores["n1"].clock.convert(local).wall_ms - local.wall_ms
        ahead_ms += self.machines["n1"].clock_ahead_ms
        change = encode_changes([Entry(("visits",), Kind.COUNTER, 1)])
        for table, value in (SESSION, b"v"), (self._document, change):
            operation = self.operation(ahead_ms)
            done(self.put("n1", key, value, None, operation, table=table, ttl_ms=ttl_ms))
        fields = self._strong, key, b"", version, b"v", self.operation(ahead_ms), False
        put = StrongPut(STRONG_PUT, self.next_id(), 0, 0, *fields, ttl_ms=ttl_ms)
        assert self.ask("n1", put).version

    def count_live(self, key: bytes) -> int:
        found = []
        for node in self.cores:
            get = StrongGet(STRONG_GET, self.next_id(), 0, 0, self._strong, key, b"")
            found += [self.values(node, key, table=table) for table in (SESSION, self._document)]
            found.append(self.ask(node, get).payload)
        return sum(map(bool, found))

    def check_lifetime(self, key: bytes, left_ms: int) -> None:
        self.pass_ms(left_ms - 600)
        assert self.count_live(key) == 3 * len(self.cores)
        self.pass_ms(1200)
        assert self.count_live(key) == 0


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("ttl_ms", [5000, HOLD_MS + 5000])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_ttl_after_a_pause_is_exact(nodes: int, ttl_ms: int, restarts: bool) -> None:
    laptop = Laptop(nodes)
    laptop.step(NIGHT_MS)
    laptop.write(b"k", ttl_ms)
    for action in (laptop.stop, laptop.start) if restarts else ():
        for node in laptop.machines:
            action(node)
    laptop.check_lifetime(b"k", ttl_ms)


@pytest.mark.parametrize("is_corrected_while_down", [False, True])
def test_a_restart_with_a_wrong_clock_destroys_nothing(is_corrected_while_down: bool) -> None:
    laptop = Laptop(1)
    laptop.write(b"k", HOLD_MS + 5000)
    laptop.step(NIGHT_MS)
    laptop.write(b"other", 5000)
    laptop.stop("n1")
    laptop.step(0 if is_corrected_while_down else NIGHT_MS)
    laptop.start("n1")
    laptop.check_lifetime(b"other", 5000)
    laptop.step(0)
    laptop.check_lifetime(b"k", HOLD_MS - 600)


def test_a_node_that_missed_the_step_takes_the_hold_of_its_host() -> None:
    laptop = Laptop(3)
    laptop.stop("n3")
    laptop.step(NIGHT_MS)
    laptop.write(b"k", 9000)
    laptop.pass_ms(3000)
    laptop.start("n3")
    laptop.settle()
    assert len({core.clock.hold for core in laptop.cores.values()}) == 1
    laptop.check_lifetime(b"k", 6000)


def test_hosts_that_were_paused_together_follow_without_waiting_for_gossip() -> None:
    laptop = Laptop(3, host="")
    laptop.write(b"old", 3_600_000)
    laptop.step(NIGHT_MS)
    laptop.values("n1", b"any", table=SESSION)
    laptop.settle()
    assert laptop.count_live(b"old") == 0
    laptop.write(b"k", 5000)
    laptop.check_lifetime(b"k", 5000)


def test_a_ttl_from_before_a_pause_ends_once_it_has_passed_by_both_clocks() -> None:
    laptop = Laptop(1)
    laptop.write(b"k", 5000)
    laptop.step(NIGHT_MS)
    laptop.check_lifetime(b"k", 5000)


@pytest.mark.parametrize("correct", [Laptop.step, Laptop.restart])
@pytest.mark.parametrize(
    ("nodes", "falsify"), [(1, Laptop.restart), (3, Laptop.restart), (3, Laptop.step)]
)
def test_a_step_that_is_followed_at_once_only_hides_values(nodes, falsify, correct) -> None:
    laptop = Laptop(nodes, host="")
    laptop.write(b"k", 3_600_000)
    falsify(laptop, NIGHT_MS)
    laptop.pass_ms(HOLD_MS // 2)
    assert laptop.count_live(b"k") == 0
    assert laptop.touch_strong(b"k") == Verdict.CONFLICT
    correct(laptop, 0)
    laptop.pass_ms(HOLD_MS)
    assert laptop.count_live(b"k") == 3 * nodes


@pytest.mark.parametrize(("nodes", "pause"), [(1, Laptop.step), (3, Laptop.restart)])
def test_deletion_follows_a_step_that_lasts_despite_further_ones(nodes, pause) -> None:
    laptop = Laptop(nodes, host="")
    laptop.write(b"k", 3_600_000)
    laptop.write(b"longer", NIGHT_MS + 3_600_000)
    for nights in (1, 2):
        pause(laptop, nights * NIGHT_MS)
        laptop.pass_ms(HOLD_MS // 2 - 500)
        assert laptop.count_deleted() == 0
    laptop.pass_ms(5000)
    assert 0 < laptop.count_deleted() <= 2


def test_a_write_replaces_a_hidden_value() -> None:
    laptop = Laptop(1)
    laptop.write(b"k", 3_600_000)
    laptop.restart(NIGHT_MS)
    laptop.write(b"k", 5000, NO_VALUE)
    laptop.check_lifetime(b"k", 5000)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("correct", [Laptop.step, Laptop.restart, Laptop.reboot])
def test_a_wrong_clock_after_a_reboot_destroys_nothing(nodes, correct) -> None:
    laptop = Laptop(nodes, host="")
    laptop.write(b"k", 3_600_000)
    laptop.reboot(NIGHT_MS)
    laptop.pass_ms(HOLD_MS // 2)
    assert laptop.count_live(b"k") == 0
    correct(laptop, 600_000)  # the real downtime
    laptop.pass_ms(HOLD_MS + 3000)
    assert laptop.count_live(b"k") == 3 * nodes


@pytest.mark.parametrize(
    ("boots", "wait_ms"),
    [
        pytest.param([(120_000, 1000)], HOLD_MS, id="a short downtime"),
        pytest.param([(NIGHT_MS, 1000)], HOLD_MS, id="the time lasts"),
        pytest.param([(NIGHT_MS, HOLD_MS)], 0, id="opened long after the boot"),
        pytest.param([(NIGHT_MS, 1000), (2 * NIGHT_MS, 1000)], 0, id="a short run per boot"),
    ],
)
def test_deletion_resumes_after_a_reboot(boots, wait_ms) -> None:
    laptop = Laptop(1)
    laptop.write(b"k", 60_000)
    for ahead_ms, uptime_ms in boots:
        laptop.reboot(ahead_ms, uptime_ms)
        laptop.pass_ms(3000)
    laptop.pass_ms(wait_ms)
    assert laptop.count_deleted() == 2


def test_a_long_run_before_a_reboot_does_not_count_as_downtime() -> None:
    laptop = Laptop(1)
    laptop.now_ms += NIGHT_MS
    laptop.write(b"k", 60_000)
    laptop.reboot(120_000)
    laptop.pass_ms(3000)
    assert laptop.cores["n1"].clock.deletion.pending_ms < 180_000
    assert "deletion_behind_ms" not in laptop.cores["n1"].clock.status()


@pytest.mark.parametrize("falsify", [Laptop.step, Laptop.restart, Laptop.reboot])
def test_containers_of_one_machine_destroy_nothing_by_a_wrong_clock(falsify, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.node_core.is_local_cluster", lambda addresses: False)
    laptop = Laptop(3, host="")
    laptop.write(b"k", 300_000)
    falsify(laptop, 600_000)
    laptop.pass_ms(HOLD_MS // 2)
    assert laptop.count_live(b"k") == 0
    is_reported = "deletion_behind_ms" in laptop.cores["n1"].clock.status()
    assert is_reported == (falsify is not Laptop.reboot)
    laptop.step(0)
    laptop.pass_ms(HOLD_MS + 3000)
    assert laptop.count_live(b"k") == 9


@pytest.mark.parametrize("is_step_right", [True, False])
def test_hosts_that_join_during_the_hold_shorten_no_ttl(is_step_right: bool) -> None:
    laptop = Laptop(3)
    laptop.stop("n3")
    laptop.step(NIGHT_MS)
    laptop.write(b"k", 9000)
    laptop.machines["n3"].clock_ahead_ms = NIGHT_MS if is_step_right else 0
    laptop.hosts["n3"] = "desktop"
    for node, core in laptop.cores.items():
        core.clock.set_hosts(node, laptop.hosts)
    laptop.start("n3")
    laptop.check_lifetime(b"k", 9000)
    laptop.pass_ms(HOLD_MS)
    for node, core in laptop.cores.items():
        assert core.clock.convert(laptop.now(node)).wall_ms == laptop.now("n3").wall_ms


@pytest.mark.parametrize("reboots", [False, True])
def test_a_strong_expiry_is_final_on_hosts_whose_clocks_differ(reboots, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.node_core.is_local_cluster", lambda addresses: False)
    hosts = Laptop(3, host="")
    if reboots:
        hosts.reboot(120_000)
    hosts.machines["n3"].clock_ahead_ms -= 200
    hosts.pass_ms(3000)
    hosts.write(b"k", 2000)
    hosts.unlink("n1", "n3", "lost")
    hosts.pass_ms(2050)
    for node in "n1", "n3":
        get = StrongGet(STRONG_GET, hosts.next_id(), 0, 0, hosts._strong, b"k", b"")
        assert not hosts.ask(node, get).payload, node
