"""A change of several members that a release began is finished with all data."""

import json
from collections import defaultdict
from pathlib import Path

import pytest
from changing_sample import (
    COPYING,
    FOUNDERS,
    LEAVER,
    NEWCOMERS,
    PARTITIONS,
    PENDING,
    STAGES,
    list_keys,
    read_states,
)
from deployment import PORTS, Deployment, extract, wait_until
from describe_output import run_dynamo
from outage_sample import PLAIN_TABLES, TABLE_IDS
from processes.cluster_process import free_port
from transaction_sample import read_balance_changes

from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.membership.topology import Topology
from dynamo.model.keys import HINT_PREFIX, find_item, parse_item_key
from dynamo.repair.handoff.transfers import COPIED, EPOCH_BYTES
from dynamo.repair.recovery.rebuild import decode_partitions
from dynamo.storage.offline import read_store

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("changing.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]

MEMBERS = sorted({*FOUNDERS, *NEWCOMERS} - {LEAVER})


def read_topology(store: Path) -> Topology:
    return EpochState.decoded(read_states(store)[EPOCH_STATE]).topology


def test_the_recordings_are_in_the_middle_of_the_change(release: Path, tmp_path: Path) -> None:
    extract(release / "changing", tmp_path)
    for stage in STAGES:
        topology = read_topology(tmp_path / f"{stage}-data" / "n2")
        assert (topology.ring.names, sorted(topology.target.names)) == (FOUNDERS, MEMBERS)
        assert topology.is_pending == (stage == PENDING)
    for name in NEWCOMERS:
        progress = read_states(tmp_path / f"{COPYING}-data" / name)[COPIED][EPOCH_BYTES:]
        assert 0 < len(decode_partitions(progress)) < len(topology.target.primaries_of(name, 3))


@pytest.mark.integration
@pytest.mark.parametrize("stage", STAGES)
def test_the_change_finishes_with_all_data(release: Path, stage: str, tmp_path: Path) -> None:
    now_s = json.loads((release / "changing-state.json").read_text())["stopped_s"] + 120
    extract(release / "changing", tmp_path, f"{stage}-data")
    data, keys = (tmp_path / f"{stage}-data").rename(tmp_path / "data"), list_keys(*STAGES[stage])
    accounts = [each for each in STAGES[stage] if each != COPYING]
    with Deployment(tmp_path, 6, now_s, free_port(PORTS), partitions=PARTITIONS) as deployment:
        deployment.start_newcomers(*NEWCOMERS)  # first, or the change would become pending
        deployment.start_nodes(*FOUNDERS)
        wait_until(lambda: run_dynamo(deployment, "transfers --wait")[0] == 0, "it is complete")
        deployment.kill(LEAVER)
        assert run_dynamo(deployment, "upgrade finalize")[0] == 0
        with deployment.connect() as db:
            for table in (*map(db.table, PLAIN_TABLES), db.strong("ledger")):
                found = {each.key.decode(): each.value for each in table.scan()}
                assert found == {key: key for key in keys}
            indexed = db.transactions.table("accounts").query_index("by-branch", "north")
            assert sorted(each.key.decode() for each in indexed) == accounts
            assert read_balance_changes(db) == {key.encode(): [(None, 1)] for key in accounts}
        deployment.stop(*MEMBERS)

    topology = read_topology(data / "n2")
    assert (sorted(topology.ring.names), topology.target) == (MEMBERS, None)
    assert not topology.schema.rewinds.latest_ms
    owners = count_owners_with_a_copy(data, topology)
    for name, needed in {**dict.fromkeys(PLAIN_TABLES, 3), "ledger": 2}.items():
        assert [key for key in keys if owners[TABLE_IDS[name], key.encode()] < needed] == []


def count_owners_with_a_copy(data: Path, topology: Topology) -> dict[tuple[int, bytes], int]:
    """Count by table id and key, in the stores: a quorum read hides an empty replica."""
    counts: dict[tuple[int, bytes], int] = defaultdict(int)
    for name in MEMBERS:
        with read_store(str(data / name)) as store:
            stored = list(store.records())
        items = {find_item(key) for key, _ in stored if not key.startswith(HINT_PREFIX)}
        for partition, table, key, _ in map(parse_item_key, items):
            counts[table, key] += name in topology.ring.preference_list(partition, 3)
    return counts
