"""The ring history that a release stored keeps its meaning for stream cursors."""

import asyncio
import json
from pathlib import Path

import pytest
from changing_sample import read_states
from deployment import PORTS, TIMEOUT_S, Deployment, extract
from processes.cluster_process import free_port
from shrunk_sample import KEYS, LEAVER, MEMBERS

from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.ring.history import RingHistory
from dynamo_client import connect

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("shrunk.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]


def test_the_stored_history_names_the_member_that_left(release: Path, tmp_path: Path) -> None:
    extract(release / "shrunk", tmp_path)
    topology = EpochState.decoded(read_states(tmp_path / "data" / "n1")[EPOCH_STATE]).topology
    assert topology.ring.names == MEMBERS
    assert topology.history == RingHistory(since=topology.base_epoch, removed=(LEAVER,))


@pytest.mark.integration
def test_a_cursor_from_before_the_change_continues(release: Path, tmp_path: Path) -> None:
    state = json.loads((release / "shrunk-state.json").read_text())
    extract(release / "shrunk", tmp_path)
    with Deployment(tmp_path, 4, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        deployment.start_nodes(*MEMBERS)
        assert asyncio.run(read_keys(deployment, bytes.fromhex(state["cursor"]))) == set(KEYS)


async def read_keys(deployment: Deployment, cursor: bytes) -> set[str]:
    keys: set[str] = set()
    async with asyncio.timeout(TIMEOUT_S), connect(deployment.seeds) as db:
        changes = db.strong("ledger").watch(cursor)
        while len(keys) < len(KEYS):
            keys.add((await anext(changes)).key.decode())
    return keys
