"""A release's encrypted store, users, audit log and backup chains still work."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from deployment import PORTS, Deployment, extract
from describe_output import describe_secured_output, run_dynamo
from drivers.ddb_clients import refused
from dynamodb_sample import EVENTS, check_dynamodb, open_clients, read_stream
from interface_facts import assert_same_output
from processes.cluster_process import free_port
from sample_edits import relocate_claims
from secured_sample import CHAINS, GENERATIONS, NOTE, USERS, read_items
from store_sample import CHECKPOINTED, LOGGED
from transaction_sample import ACCOUNTS, check_transactions

from dynamo_client import PermissionDenied, Unauthenticated, sync, sync_backups

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.usefixtures("generous_timeouts"),
    pytest.mark.recorded("secured.tar.xz"),
]

DOWNTIME_S = 120

State = dict[str, Any]


@pytest.fixture(scope="module")
def state(release: Path) -> State:
    return json.loads((release / "secured-state.json").read_text())


@pytest.fixture(scope="module")
def upgraded(
    release: Path, state: State, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    directory, now_s = tmp_path_factory.mktemp("secured"), state["stopped_s"] + DOWNTIME_S
    extract(release / "secured", directory)
    with Deployment(directory, 1, now_s, free_port(PORTS), secure=True) as deployment:
        deployment.start_nodes()
        relocate_claims(deployment)
        yield deployment


@pytest.fixture
def db(upgraded: Deployment) -> Iterator[sync.Database]:
    with upgraded.connect() as database:
        yield database


def test_the_encrypted_store_reads_back(upgraded: Deployment, db: sync.Database) -> None:
    assert list(upgraded.directory.glob("data/*/damaged*")) == []
    assert read_items(db.table("notes")) == {CHECKPOINTED: NOTE, LOGGED: NOTE}
    assert read_items(db.table("session")) == read_items(db.strong("ledger")) == GENERATIONS[-1]
    check_transactions(db)


def test_users_keep_their_grants_and_limits(
    upgraded: Deployment, db: sync.Database, state: State
) -> None:
    policy = db.security.describe()
    assert {name: list(policy["users"][name]["roles"]) for name in USERS} == USERS
    assert (policy["users"]["alice"]["per_second"], policy["table_limits"]) == (
        500,
        {"cart": 20_000},
    )
    with upgraded.connect(access_key=state["keys"]["alice"]) as alice:
        alice.table("cart").put("eu/alice", "tea")
        assert alice.transactions.table("accounts").get("alice") == ACCOUNTS["alice"]
        with pytest.raises(PermissionDenied):
            alice.table("cart").put("us/alice", "tea")
        with pytest.raises(PermissionDenied):
            alice.strong("ledger").get("kept")
        with pytest.raises(PermissionDenied):
            alice.transactions.table("accounts").delete("alice")


@pytest.mark.parametrize("key", ["revoked", "dropped"])
def test_invalid_keys_stay_invalid(upgraded: Deployment, state: State, key: str) -> None:
    with pytest.raises(Unauthenticated), upgraded.connect(access_key=state["keys"][key]) as db:
        db.table("cart").get("eu/alice")


def test_the_audit_log_contains_its_anchors(db: sync.Database, state: State) -> None:
    assert [report.problems for report in db.security.verify_audit(state["anchors"])] == [[], []]


def test_access_keys_sign_dynamodb_requests(upgraded: Deployment, state: State) -> None:
    upgraded.start_dynamodb()
    with open_clients(upgraded, state["keys"]["biller"]) as (client, streams):
        check_dynamodb(client)
        assert read_stream(streams, state["stream"])[0] == EVENTS
    with (
        open_clients(upgraded, state["keys"]["alice"]) as (client, _),
        refused("AccessDeniedException"),
    ):
        check_dynamodb(client)
    upgraded.stop("dynamodb")


@pytest.mark.parametrize("chain", CHAINS)
def test_a_chain_is_continued_and_each_backup_restores(
    upgraded: Deployment, db: sync.Database, chain: str
) -> None:
    place, key_file = upgraded.directory / chain, CHAINS[chain] and upgraded.directory / "data.key"
    added = sync_backups.create_backup(db, place, key_file=key_file, plaintext=not key_file)
    assert added.parent is not None
    assert run_dynamo(upgraded, f"backup verify {chain} --key-file data.key")[0] == 0
    for number, items in enumerate([*GENERATIONS, GENERATIONS[-1]], 1):
        copy = f"{chain}-{number}"
        options = {"as_table": copy, "backup": str(number), "key_file": key_file}
        sync_backups.restore_table(db, place, "ledger", **options)
        assert read_items(db.strong(copy)) == items
    pruned = shutil.copytree(place, place.with_name(f"{chain}-pruned"))
    options = {"key_file": key_file, "plaintext": not key_file, "full_every": 1, "keep": 1}
    newest = sync_backups.create_backup(db, pruned, **options)
    assert [path.name for path in pruned.iterdir()] == [newest.id]


def test_commands_have_the_released_output(release: Path, upgraded: Deployment) -> None:
    assert_same_output(release, "secured-output.json", describe_secured_output(upgraded))


def test_a_chain_restores_into_a_new_cluster(release: Path, state: State, tmp_path: Path) -> None:
    extract(release / "secured", tmp_path, "encrypted-backups", "data.key")
    with Deployment(tmp_path, 1, state["stopped_s"] + DOWNTIME_S, free_port(PORTS)) as deployment:
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            sync_backups.restore(db, tmp_path / "encrypted-backups", key_file=tmp_path / "data.key")
            assert read_items(db.table("session")) == GENERATIONS[-1]
            assert read_items(db.strong("ledger")) == GENERATIONS[-1]
            check_transactions(db)
        deployment.start_dynamodb()
        with open_clients(deployment) as (client, _):
            check_dynamodb(client)
