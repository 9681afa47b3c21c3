"""A release's rewinds of single tables and its policy tombstones stay in force."""

import asyncio
import json
from pathlib import Path

import pytest
from changing_sample import read_states
from deployment import PORTS, TIMEOUT_S, Deployment, extract, wait_until
from describe_output import run_dynamo
from forced_sample import KEYS, REWOUND, SPARED, read_tables
from processes.cluster_process import free_port
from transaction_sample import read_balance_changes

from dynamo.encryption.key_file import load_keyring
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.security.policy import Grant, Policy, Removal, User
from dynamo.security.replication import load_policy
from dynamo_client import Conflict, CursorTooOld, Tls, Unavailable, connect

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("forced.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]


def read_node(directory: Path, name: str) -> dict[str, bytes]:
    return read_states(directory / "data" / name, load_keyring(directory / "data.key"))


def list_access(policy: Policy) -> tuple[set[str], set[str]]:
    return {each.user for each in policy.find(User)}, {each.table for each in policy.find(Grant)}


def test_the_recording_has_table_rewinds_and_tombstones(release: Path, tmp_path: Path) -> None:
    extract(release / "forced", tmp_path)
    n1, n2 = (read_node(tmp_path, name) for name in ("n1", "n2"))
    rewinds = EpochState.decoded(n1[EPOCH_STATE]).topology.schema.rewinds
    assert (rewinds.is_one_instant, list(dict(rewinds.entries))) == (True, ["drafts"])
    assert load_policy(n1.get).find(Removal)
    assert list_access(load_policy(n2.get)) == ({"alice", "dropped"}, {"cart", "ledger"})


@pytest.mark.integration
def test_rewinds_and_revocations_hold(release: Path, tmp_path: Path) -> None:
    state = json.loads((release / "forced-state.json").read_text())
    extract(release / "forced", tmp_path)
    now_s = state["stopped_s"] + 120
    with Deployment(tmp_path, 3, now_s, free_port(PORTS), secure=True) as deployment:
        deployment.start_nodes("n2", without="n1,n3")
        with deployment.connect() as db, pytest.raises(Unavailable):
            db.security.grant("shop", "read", "ledger")  # concurrent with its revocation
        deployment.start_nodes("n1", "n3")
        with deployment.connect() as db:
            assert read_tables(db) == state["after"]
            wait_until(lambda: run_dynamo(deployment, "upgrade finalize")[0] == 0, "it is final")
            assert read_tables(db) == state["after"]
            assert read_balance_changes(db) == {key.encode(): [(None, 1)] for key in KEYS}
            key = next(iter(state["after"][REWOUND]))
            with pytest.raises(Conflict):
                db.strong(REWOUND).put(key, "stale", if_version=state["before"][REWOUND][key])
            db.security.create_role("later")
        asyncio.run(check_cursors(deployment, state["cursors"]))
        deployment.stop(*deployment.nodes)
    for name in deployment.nodes:
        assert list_access(load_policy(read_node(tmp_path, name).get)) == ({"alice"}, {"cart"})


async def check_cursors(deployment: Deployment, cursors: dict[str, str]) -> None:
    tls = Tls(**deployment.tls)
    async with asyncio.timeout(TIMEOUT_S), connect(deployment.seeds, tls=tls) as db:
        with pytest.raises(CursorTooOld):
            await anext(db.strong(REWOUND).watch(bytes.fromhex(cursors[REWOUND])))
        changes, unseen = db.strong(SPARED).watch(bytes.fromhex(cursors[SPARED])), set(KEYS)
        while unseen:
            unseen.discard((await anext(changes)).key.decode())
