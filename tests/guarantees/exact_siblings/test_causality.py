"""P4: siblings are exactly the concurrent writes, and retries add none.

The in-memory cluster gives these tests control over crashes, clocks and message delays.
"""

from itertools import permutations

import pytest
from clusters.disk_cluster import SESSION, WALL_MS, DiskCluster, done, gaps_in

from dynamo.messages.kv import Failed, PutResponse
from dynamo_client._cluster.clock import ClusterClock

KEY = b"alice"
NAMES = ("n1", "n2", "n3")


def at(number: int) -> str:
    return NAMES[number % 3]


@pytest.mark.slow
def test_sequential_updates_keep_one_value_and_a_constant_context() -> None:
    cluster = DiskCluster()
    context, sizes = None, []
    for number in range(1000):
        context = done(cluster.put(at(number), KEY, b"%d" % number, context))
        sizes.append(len(context))
    assert cluster.values("n1", KEY, r=3) == [b"999"]
    assert set(sizes[3:]) == {sizes[3]}, "all three coordinators are in it after three writes"


@pytest.mark.slow
def test_a_hundred_clean_restarts_do_not_grow_a_context() -> None:
    cluster = DiskCluster()
    context, sizes = None, []
    for number in range(100):
        name = at(number)
        context = done(cluster.put(name, KEY, b"%d" % number, context))
        sizes.append(len(context))
        cluster.stop(name)
        cluster.start(name)
    assert cluster.values("n1", KEY, r=3) == [b"99"]
    assert set(sizes[3:]) == {sizes[3]}
    assert gaps_in(context or b"") == 1, "only the item's first write leaves a gap"


@pytest.mark.slow
def test_context_stays_bounded_across_coordinator_crashes() -> None:
    """Each crash loses the coordinator's copy of a replicated write."""
    cluster = DiskCluster()
    sizes: list[int] = []
    for number in range(100):
        name, other = at(number), at(number + 1)
        forgotten = cluster.begin_put(name, KEY, b"forgotten", cluster.get(other, KEY).context)
        cluster.machines[name].disk_stopped = True
        cluster.settle()
        assert isinstance(cluster.answers[forgotten], PutResponse), "two others hold it"
        cluster.crash(name)
        cluster.start(name)
        assert cluster.values(other, KEY) == [b"forgotten"]
        context = done(cluster.put(name, KEY, b"after", cluster.get(other, KEY).context))
        assert cluster.values(name, KEY, r=3) == [b"after"]
        sizes.append(len(context))
    assert max(sizes[20:]) <= max(sizes[:20])
    assert max(sizes) < 3 * sizes[0]


@pytest.mark.slow
def test_history_gaps_close_when_the_missing_owner_returns() -> None:
    cluster = DiskCluster()
    cluster.stop("n3")
    context = None
    for number in range(20):
        context = done(cluster.put("n1", KEY, b"%d" % number, context))
        cluster.crash("n1")
        cluster.start("n1")
    assert context is not None
    assert gaps_in(context) >= 18, "gaps were closed without n3"
    cluster.start("n3")
    for number in range(3):
        context = done(cluster.put("n1", KEY, b"back %d" % number, context))
    assert gaps_in(context) <= 1
    assert cluster.values("n2", KEY, r=3) == [b"back 2"]


def test_one_crash_causes_no_gap_check() -> None:
    """A check for every rewritten item would multiply the messages of each write."""
    cluster = DiskCluster()
    context = done(cluster.put("n1", KEY, b"before"))
    cluster.crash("n1")
    cluster.start("n1")
    done(cluster.put("n1", KEY, b"after", context))
    assert cluster.record("n1", KEY).history.gaps
    assert cluster.record("n1", KEY) == cluster.record("n2", KEY)


def test_a_rebuilding_owner_closes_no_gap() -> None:
    """It has the latest record, but may still lack earlier writes that it acknowledged."""
    cluster = DiskCluster()
    cluster.lose_disk("n3")
    cluster.start("n3")
    cluster.hold("n3", "n2")  # Stalls the rebuild.
    assert cluster.kernel("n3").missing_partitions()
    context = None
    for number in range(5):
        context = done(cluster.put("n1", KEY, b"%d" % number, context))
        cluster.crash("n1")
        cluster.start("n1")
    assert context is not None
    assert gaps_in(context) >= 3


def test_each_blind_write_adds_one_sibling() -> None:
    cluster = DiskCluster()
    for number in range(50):
        done(cluster.put(at(number), KEY, b"%02d" % number))
    found = cluster.get("n2", KEY)
    assert sorted(found.payloads) == [b"%02d" % number for number in range(50)]
    done(cluster.put("n3", KEY, b"merged", found.context))
    assert cluster.values("n1", KEY, r=3) == [b"merged"]


@pytest.mark.slow
def test_writers_that_never_read_keep_one_sibling_each() -> None:
    """Each writer replaces its own previous value, through changing coordinators."""
    cluster = DiskCluster()
    mine: dict[str, bytes | None] = {"a": None, "b": None, "c": None}
    for number in range(100):
        for offset, writer in enumerate(mine):
            value = f"{writer}{number}".encode()
            mine[writer] = done(cluster.put(at(number + offset), KEY, value, mine[writer]))
        assert len(cluster.get(at(number), KEY).payloads) <= len(mine)
    assert cluster.values("n1", KEY, r=3) == [b"a99", b"b99", b"c99"]


@pytest.mark.slow
def test_read_modify_write_leaves_one_sibling_per_writer() -> None:
    """All writers use the same context; none may revive values from an earlier round."""
    cluster = DiskCluster()
    for number in range(40):
        seen = cluster.get(at(number), KEY).context
        for writer in range(4):
            done(cluster.put(at(number + writer), KEY, b"%d-%d" % (number, writer), seen))
        expected = [b"%d-%d" % (number, writer) for writer in range(4)]
        assert cluster.values(at(number), KEY, r=3) == expected


def test_put_context_supersedes_its_own_write() -> None:
    for first, second in permutations(NAMES, 2):
        cluster = DiskCluster()
        context = done(cluster.put(first, KEY, b"one"))
        done(cluster.put(second, KEY, b"two", context))
        assert cluster.values(first, KEY, r=3) == [b"two"]


def test_put_context_does_not_cover_unseen_siblings() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"theirs"))
    context = done(cluster.put("n1", KEY, b"mine"))
    context = done(cluster.put("n2", KEY, b"mine 2", context))
    assert cluster.values("n3", KEY, r=3) == [b"mine 2", b"theirs"]
    done(cluster.put("n3", KEY, None, context))
    assert cluster.values("n1", KEY, r=3) == [b"theirs"]


# Retries: one operation, several attempts


@pytest.mark.parametrize("successor", [b"newer", None], ids=["overwritten", "deleted"])
@pytest.mark.parametrize("retry_at", NAMES)
def test_retry_does_not_revive_a_superseded_value(successor: bytes | None, retry_at: str) -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, b"once", None, operation))
    done(cluster.put("n2", KEY, successor, cluster.get("n3", KEY).context))
    done(cluster.put(retry_at, KEY, b"once", None, operation))
    assert cluster.values("n1", KEY, r=3) == ([successor] if successor else [])


@pytest.mark.parametrize("successor", [b"newer", None], ids=["overwritten", "deleted"])
def test_retry_at_a_stale_node_does_not_revive_a_superseded_value(
    successor: bytes | None,
) -> None:
    """n3 missed both the first attempt and its successor."""
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    operation = cluster.operation()
    done(cluster.put("n1", KEY, b"once", None, operation))
    seen = cluster.get("n2", KEY).context
    done(cluster.put("n2", KEY, successor, seen))
    cluster.begin_put("n3", KEY, b"once", None, operation, settle=True)
    cluster.release()
    cluster.pass_ms(300)
    expected = [successor] if successor else []
    for name in NAMES:
        assert [value.payload for value in cluster.record(name, KEY).values] == expected


def test_delayed_first_attempt_is_dropped_after_an_overwrite() -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    cluster.begin_put("n1", KEY, b"once", None, operation, settle=True)
    done(cluster.put("n2", KEY, b"once", None, operation))
    done(cluster.put("n3", KEY, b"newer", cluster.get("n3", KEY, r=1).context))
    cluster.release()
    cluster.pass_ms(300)
    for name in NAMES:
        assert [value.payload for value in cluster.record(name, KEY).values] == [b"newer"]


def test_attempts_at_every_node_are_one_sibling() -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    for one, other in permutations(NAMES, 2):
        cluster.hold(one, other)
    for name in NAMES:
        cluster.begin_put(name, KEY, b"once", None, operation)
    cluster.settle()
    cluster.release()
    assert cluster.values("n1", KEY, r=3) == [b"once"]


def test_context_of_one_attempt_supersedes_all_attempts() -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    for one, other in permutations(NAMES, 2):
        cluster.hold(one, other)
    cluster.begin_put("n1", KEY, b"once", None, operation, settle=True)
    cluster.begin_put("n2", KEY, b"once", None, operation, settle=True)
    seen = cluster.get("n1", KEY, r=1).context
    cluster.begin_put("n1", KEY, b"newer", seen, settle=True)
    cluster.release()
    cluster.pass_ms(300)
    assert cluster.values("n3", KEY, r=3) == [b"newer"]


def test_fenced_operation_is_never_applied() -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    assert cluster.outcome("n2", KEY, operation) == "not applied"
    answer = cluster.put("n1", KEY, b"late", None, operation)
    assert isinstance(answer, Failed)
    assert cluster.values("n3", KEY, r=3) == []


# The last write wins


class LwwClient:
    """Stamps writes with the real client's clock."""

    def __init__(self, cluster: DiskCluster) -> None:
        self.cluster, self.clock = cluster, ClusterClock()

    def learn(self, name: str) -> None:
        """Synchronize with a node's clock."""
        node, now_ms = self.cluster.config.node(name).name, self.cluster.now_ms
        wall_ms = WALL_MS + int(now_ms) + self.cluster.machines[node].clock_ahead_ms
        self.clock.learn(node, wall_ms, now_ms, now_ms)

    def put(self, name: str, value: bytes, context: bytes | None = None) -> bytes:
        self.cluster.now_ms += 1
        item = (SESSION, KEY, b"")
        operation = self.clock.operation(self.cluster.now_ms, 0, item)
        answer = self.cluster.put(name, KEY, value, context, operation, table=SESSION)
        assert isinstance(answer, PutResponse), answer
        self.clock.wrote(item, answer.stamp, self.cluster.now_ms)
        return answer.context


@pytest.mark.parametrize("ahead_ms", [-400, 0, 400])
@pytest.mark.parametrize("with_context", [False, True])
def test_clients_second_write_wins_despite_clock_skew(ahead_ms: int, with_context: bool) -> None:
    cluster = DiskCluster()
    cluster.machines["n1"].clock_ahead_ms = ahead_ms
    client = LwwClient(cluster)
    client.learn("n1")
    context = client.put("n1", b"first")
    client.learn("n2")
    client.put("n2", b"second", context if with_context else None)
    assert cluster.values("n3", KEY, r=3, table=SESSION) == [b"second"]


def test_write_supersedes_a_future_value_that_it_read() -> None:
    cluster = DiskCluster()
    fast, slow = LwwClient(cluster), LwwClient(cluster)
    cluster.set_clocks(60_000)
    fast.learn("n1")
    fast.put("n1", b"from the future")
    cluster.set_clocks(0)
    slow.learn("n2")
    slow.put("n2", b"read and replaced", cluster.get("n2", KEY, table=SESSION).context)
    assert cluster.values("n3", KEY, r=3, table=SESSION) == [b"read and replaced"]


def test_blind_write_wins_after_superseding_a_future_value() -> None:
    """The first write was stamped above the value it replaced, ahead of the client's clock."""
    cluster = DiskCluster()
    cluster.machines["n1"].clock_ahead_ms = 400
    fast, slow = LwwClient(cluster), LwwClient(cluster)
    fast.learn("n1")
    slow.learn("n2")
    fast.put("n1", b"from the future")
    slow.put("n2", b"first", cluster.get("n2", KEY, table=SESSION).context)
    slow.put("n2", b"second")
    slow.put("n3", b"third")
    assert cluster.values("n3", KEY, r=3, table=SESSION) == [b"third"]
