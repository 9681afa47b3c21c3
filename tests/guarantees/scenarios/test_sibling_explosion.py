"""Interleaved writers do not cause a sibling explosion.

With plain version vectors, alternating puts accumulate each other's old values. Here a put replaces
exactly what its context covers, leaving at most one sibling per writer.
"""

import pytest
from clusters.disk_cluster import DiskCluster, done

from dynamo.records.codec import decode_record
from dynamo.records.record import siblings
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.workloads.workload import Mix

KEY = b"cart of alice"
PUTS_ONLY = Mix(*(0.0 for _ in Mix._fields))._replace(put_newest=1.0)


def test_alternating_writers_with_their_own_put_contexts() -> None:
    cluster = DiskCluster()
    contexts: dict[str, bytes | None] = {"alice": None, "bob": None}
    for number in range(40):
        for client in contexts:
            at = f"n{number % 3 + 1}"
            value = b"%s %d" % (client.encode(), number)
            contexts[client] = done(cluster.put(at, KEY, value, contexts[client]))
            assert len(cluster.values(at, KEY)) <= 2
    assert cluster.values("n1", KEY, r=3) == [b"alice 39", b"bob 39"]


def test_alternating_writers_with_stale_read_contexts() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"start"))
    stale = {client: cluster.get("n1", KEY).context for client in ("alice", "bob")}
    for number in range(40):
        for client in stale:
            read = cluster.get(f"n{number % 3 + 1}", KEY).context
            done(cluster.put("n2", KEY, b"%s %d" % (client.encode(), number), stale[client]))
            stale[client] = read
            assert len(cluster.values("n3", KEY)) <= 4, "two writers, each with one value unseen"


@pytest.mark.compiled
@pytest.mark.slow
def test_many_writers_under_faults_leave_one_sibling_each() -> None:
    """Beyond one sibling per client, only writes with an unknown outcome may remain."""
    config = ScenarioConfig(operations=600, clients=10, keys=4, mix=PUTS_ONLY)
    scenario = Scenario(7, config)
    assert not scenario.run().violation
    for history in scenario.histories:
        unknown = sum(not write.client_notified for write in history.writes)
        for machine in scenario.cluster.machines.values():
            assert machine.process is not None
            data = machine.process.store.engine.get(scenario.item(history))
            sibling_count = 0 if data is None else len(siblings(decode_record(data)))
            assert sibling_count <= config.clients + unknown
