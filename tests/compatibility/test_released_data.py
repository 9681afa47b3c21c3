"""Data, backups and tokens written by a recorded release still work."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from application_sample import check_application
from catalog_sample import read_catalog
from deployment import PORTS, TABLES, TIMEOUT_S, Deployment, extract, wait_for_exit, wait_until
from describe_output import (
    describe_dynamodb_metrics,
    describe_shop_output,
    describe_store_output,
    restore_snapshot,
)
from dynamodb_sample import (
    BY_CUSTOMER,
    EVENTS,
    ITEMS,
    amend_invoices,
    check_dynamodb,
    open_clients,
    read_stream,
)
from interface_facts import assert_same_output
from processes.cluster_process import free_port
from rest_sample import (
    ADDRESS,
    CANCEL_WINDOW,
    IMAGE,
    RestClient,
    dollars,
    find_changes,
    read_rest_sample,
)
from shop_client import GOOD_CARD, ShopClient
from store_sample import (
    CHECKPOINTED,
    EXPORTED_TABLES,
    HINTED_KEYS,
    LOGGED,
    VALUES,
    check_sample,
    check_values,
)
from transaction_sample import BALANCE_CHANGES, check_transactions, pay, read_balance_changes

from dynamo.storage import EngineOptions, open_engine
from dynamo.testing.cluster.store import find_stale_trees
from dynamo_client import Conflict, connect, sync, sync_backups
from dynamo_protos.shop import checkout_pb2, session_pb2

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.usefixtures("generous_timeouts"),
]

DOWNTIME_S = 120
"""Longer than the shortest TTL and a saga's timeout, shorter than a card challenge."""

State = dict[str, Any]


@pytest.fixture(scope="module")
def state(release: Path) -> State:
    return json.loads((release / "state.json").read_text())


@pytest.fixture(scope="module")
def upgraded(
    release: Path, state: State, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    """The current code on the release's directories."""
    directory = tmp_path_factory.mktemp("upgraded")
    extract(release / "data", directory, "data", "exports")
    now_s = state["stopped_s"] + DOWNTIME_S
    with Deployment(directory, 4, now_s, free_port(PORTS)) as deployment:
        deployment.start_nodes("n1", "n2", "n3", without="n4")
        wait_until(lambda: deployment.count_hints("n4") >= state["hints"], "all hints are loaded")
        deployment.start_nodes("n4")
        yield deployment


@pytest.fixture(scope="module")
def shop(upgraded: Deployment) -> ShopClient:
    upgraded.start_shop()
    return ShopClient(upgraded)


@pytest.fixture
def db(upgraded: Deployment) -> Iterator[sync.Database]:
    with upgraded.connect() as database:
        yield database


def test_no_store_is_discarded(upgraded: Deployment) -> None:
    assert list(upgraded.directory.glob("data/*/damaged*")) == []


@pytest.mark.recorded("embedded.tar.xz")
@pytest.mark.parametrize("node", ["n1", "n4"], ids=["killed", "stopped"])
def test_saved_trees_match_records_and_registers(release: Path, tmp_path: Path, node: str) -> None:
    extract(release / "data", tmp_path, f"data/{node}")
    engine, _ = open_engine(str(tmp_path / "data" / node), EngineOptions())
    with closing(engine):
        for forest in (engine.forest, engine.register_forest):
            assert any(map(forest.combined_root, forest.partitions()))
        assert not find_stale_trees(engine)


@pytest.mark.parametrize("key", [CHECKPOINTED, LOGGED])
def test_every_table_kind_reads_back(db: sync.Database, key: str) -> None:
    check_sample(db, key, month_passed=False)


def test_schema_changes_are_kept(db: sync.Database) -> None:
    tables = db.tables()
    assert tables["monthly"]["ttl"] == "30d"
    assert "dropped" not in tables


def test_pending_hints_are_delivered(upgraded: Deployment, db: sync.Database) -> None:
    wait_until(lambda: upgraded.count_hints("n4") == 0, "all hints are delivered")
    assert [db.table("cart").get(key, r=3).value for key in HINTED_KEYS] == HINTED_KEYS


def test_a_context_replaces_only_what_it_covers(db: sync.Database, state: State) -> None:
    db.table("cart").put("contested", "new", bytes.fromhex(state["context"]))
    assert sorted(db.table("cart").get("contested").values) == ["concurrent", "new"]


def test_a_version_matches_once(db: sync.Database, state: State) -> None:
    ledger, version = db.strong("ledger"), state["version"]
    assert ledger.put("versioned", "new", if_version=version) > version
    with pytest.raises(Conflict):
        ledger.put("versioned", "stale", if_version=version)


def test_a_session_token_is_accepted(db: sync.Database, state: State) -> None:
    session = db.session(bytes.fromhex(state["session"]))
    assert session.table("session").get("own write", r=1).value == "visible"


def test_query_and_scan_cursors_resume(db: sync.Database, state: State) -> None:
    for table in (db.table("cart"), db.strong("ledger")):
        rest = table.query(CHECKPOINTED, after=bytes.fromhex(state[f"query {table.name}"]))
        assert [entry.sort_key for entry in rest] == sorted(VALUES)[1:]
    rest = db.table("monthly").scan(after=bytes.fromhex(state["scan"]))
    keys = [state["scanned key"], *(entry.key.decode() for entry in rest)]
    assert sorted(keys) == [CHECKPOINTED, LOGGED]


async def test_watch_cursors_resume(upgraded: Deployment, state: State) -> None:
    async with asyncio.timeout(TIMEOUT_S), connect(upgraded.seeds) as db:
        for table in (db.table("cart"), db.strong("ledger")):
            changes = table.watch(bytes.fromhex(state[f"watch {table.name}"]))
            change = await anext(changes)
            while change.key != b"watched":
                change = await anext(changes)
            assert change.value == "after the cursor"


@pytest.mark.recorded("embedded.tar.xz")
async def test_codecs_locks_and_consumer_groups_are_kept(upgraded: Deployment) -> None:
    await check_application(upgraded.seeds)


@pytest.mark.recorded("embedded.tar.xz")
def test_an_embedded_store_opens_with_all_its_data(release: Path, tmp_path: Path) -> None:
    extract(release / "embedded", tmp_path)
    stopped_s = json.loads((release / "embedded-state.json").read_text())["stopped_s"]
    with Deployment(tmp_path, 1, stopped_s + DOWNTIME_S, 0) as deployment:
        assert wait_for_exit(deployment.start_embedded("check")) == 0


@pytest.mark.recorded("shared.tar.xz")
def test_a_shared_store_keeps_django_entries_and_sessions(release: Path, tmp_path: Path) -> None:
    extract(release / "shared", tmp_path)
    stopped_s = json.loads((release / "embedded-state.json").read_text())["stopped_s"]
    with Deployment(tmp_path, 1, stopped_s + DOWNTIME_S, 0) as deployment:
        assert wait_for_exit(deployment.start_embedded("check", "shared_sample")) == 0


@pytest.mark.parametrize("extension", ["jsonl", "parquet"])
def test_exports_import(upgraded: Deployment, db: sync.Database, extension: str) -> None:
    for table in EXPORTED_TABLES:
        # Strict, because a sloppy read may miss a write that a fallback node took.
        db.create_table(f"{extension}_{table}", conflict_rule=TABLES[table], sloppy=False)
        file = upgraded.directory / "exports" / f"{table}.{extension}"
        sync_backups.import_table(db, f"{extension}_{table}", str(file))
    check_values(db, LOGGED, table_prefix=f"{extension}_")


@pytest.mark.recorded("secured.tar.xz")
def test_transactions_are_finished_and_logged_once(db: sync.Database, state: State) -> None:
    assert pay(db) is None, "the token is remembered"
    check_transactions(db)
    db.transactions.table("accounts").update("pending", lambda old: {**old, "balance": 11})
    db.transactions.table("accounts").update("pending", lambda old: {**old, "balance": 10})
    db.transactions.flush()
    expected = BALANCE_CHANGES | {b"pending": [(None, 10), (10, 11), (11, 10)]}
    assert read_balance_changes(db) == expected
    consumed = (b"alice", b"bob", b"closed")
    rest = expected | {key: expected[key][1:] for key in consumed}
    assert read_balance_changes(db, state["log positions"]) == rest

    (log,) = db.transactions.list_logs("retired")
    pages = [db.transactions.read_log(log, shard) for shard in range(log.shards)]
    assert [(each.key, each.new) for page in pages for each in page.records] == [(b"last", 1)]


@pytest.mark.recorded("secured.tar.xz")
def test_dynamodb_tables_streams_and_tokens_work(
    release: Path, upgraded: Deployment, state: State
) -> None:
    upgraded.start_dynamodb()
    with open_clients(upgraded) as (client, streams):
        amend_invoices(client)  # A retry of the release's request: it must not count again.
        check_dynamodb(client)
        rest = client.query(
            **BY_CUSTOMER, IndexName="by-total", ExclusiveStartKey=state["last key"]
        )
        assert rest["Items"] == ITEMS[:1]
        assert read_stream(streams, state["stream"])[0] == EVENTS
        assert read_stream(streams, state["stream"], state["stream checkpoints"])[0] == EVENTS[4:]
    assert_same_output(release, "dynamodb-output.json", describe_dynamodb_metrics(upgraded))
    upgraded.stop("dynamodb")


@pytest.mark.recorded("catalog.json")
def test_the_shop_has_its_catalog_and_stock(release: Path, shop: ShopClient) -> None:
    released = json.loads((release / "catalog.json").read_text())
    assert list(find_changes("", released, read_catalog(shop))) == []


@pytest.mark.recorded("responses.json")
@pytest.mark.usefixtures("shop")
def test_the_shop_has_its_accounts_orders_and_settings(
    release: Path, upgraded: Deployment, state: State
) -> None:
    upgraded.start_shop_gateway()
    rest, released = state["rest"], json.loads((release / "responses.json").read_text())
    assert list(find_changes("", released, read_rest_sample(upgraded, rest, released))) == []

    with RestClient(upgraded, "ann") as ann, RestClient(upgraded, "staff") as staff:
        assert ann("POST /api/auth/refresh", refresh_token=rest["refresh token"])["access_token"]
        revoked = ann.http.post("/api/auth/refresh", json={"refresh_token": rest["revoked token"]})
        assert revoked.status_code == 401
        confirmed = ann("POST /api/auth/confirm-email", token=rest["email token"])
        assert confirmed["email"] == "ann@example.com"
        assert ann.http.get(f"/media/{rest['image']}").content == IMAGE
        ann.log_in()
        staff.log_in()
        settings = staff("GET /api/admin/settings")["settings"]
        assert [float(each["value"]) for each in settings if each["name"] == CANCEL_WINDOW] == [
            3600
        ]

        wait_until(lambda: not staff("GET /api/admin/orders")["is_indexing"], "orders are indexed")
        listed = {each["order_id"]: each for each in staff("GET /api/admin/orders")["orders"]}
        assert {rest["unpacked"], rest["returned"]} <= listed.keys()
        returned = listed[rest["returned"]]
        assert staff(f"GET /api/admin/orders?query={returned['number']}")["orders"] == [returned]

        assert ann.buy("unpacked", rest["saved card"]) == rest["unpacked"]
        staff(f"POST /api/admin/sagas/{rest['unpacked']}/retry")
        staff.ship(rest["unpacked"])
        staff(f"POST /api/admin/fraud/reviews/{rest['in review']}", approve=False)
        staff.wait_for_stage(rest["in review"], "failed")
        order = f"orders/{rest['returned']}"
        staff(f"POST /api/admin/{order}/returns/{rest['open return']}/complete")
        wait_until(
            lambda: ann(f"GET /api/{order}")["refunds"][0]["amount"] == dollars("51.84"),
            "both teapots are refunded",
        )
        quote = ann("POST /api/checkout/quote", address=ADDRESS, promotion_codes=["TENTH"])
        (rejected,) = quote["breakdown"]["rejected_codes"]
        assert rejected["reason"] == "PROMOTION_EXHAUSTED", "ann has used it"
        of_group = ann("GET /api/products/teapot/reviews?with_variants=true")
        assert of_group == ann("GET /api/products/teapot/reviews")
        assert of_group["rating"]["count"] == 1
    upgraded.kill("gateway")


@pytest.mark.recorded("regional.tar.xz")
def test_the_shop_continues_its_invoices_and_refunds(
    upgraded: Deployment, shop: ShopClient, state: State
) -> None:
    upgraded.start_shop_gateway()
    rest = state["rest"]
    with RestClient(upgraded, "ann") as ann, RestClient(upgraded, "staff") as staff:
        ann.log_in()
        staff.log_in()
        # Otherwise the timer of "returned" would issue its invoice and credit notes at any moment.
        names = "invoiced", "owed", "returned"
        invoices = [ann(f"POST /api/orders/{rest[name]}/invoice") for name in names]
        numbers = []

        def has_consecutive_invoices() -> bool:
            """Orders that have shipped since the upgrade take their numbers in the background."""
            found = [each["invoice_number"] for each in ann("GET /api/orders")["orders"]]
            for user in ("finished", "unmailed"):
                order = shop.call("order", "GetOrder", order_id=state["orders"][user])
                found.append(order.invoice_number)
            numbers[:] = sorted(filter(None, found))
            return numbers == [f"INV-{number + 1:06}" for number in range(len(numbers))]

        wait_until(has_consecutive_invoices, "the invoice numbers have no gap")
        assert invoices[0]["number"] == "INV-000001"
        assert invoices[1]["number"] in numbers[1:]

        staff.refund_goodwill(rest["invoiced"])  # A retry: it must not pay again.
        refunds = ann(f"GET /api/orders/{rest['invoiced']}")["refunds"]
        assert [each["amount"] for each in refunds] == [dollars("3.00")]

        def list_open_returns() -> list[str]:
            return [each["order_id"] for each in staff("GET /api/admin/returns")["orders"]]

        assert rest["owed"] in list_open_returns()
        staff(f"POST {rest['owed return']}/settle-refund", note="Cash")
        wait_until(lambda: rest["owed"] not in list_open_returns(), "the debt is settled")

        def list_credit_notes() -> list[str]:
            orders = ann("GET /api/orders")["orders"]
            return sorted(filter(None, (c["number"] for each in orders for c in each["credits"])))

        issued = list_credit_notes()
        assert issued[:2] == ["CN-000001", "CN-000002"]
        staff(f"POST /api/admin/orders/{rest['invoiced']}/refunds", amount=dollars("1"), reason="x")
        wait_until(lambda: list_credit_notes() != issued, "the refund has a credit note")
        assert list_credit_notes() == [*issued, f"CN-{len(issued) + 1:06}"]
    upgraded.kill("gateway")


def test_the_shop_resumes_its_sagas(
    release: Path, upgraded: Deployment, shop: ShopClient, state: State
) -> None:
    orders = state["orders"]
    session = shop.call("session", "Get", session_id=state["shop session"])
    assert (session.user_id, session.state) == ("browsing", session_pb2.SESSION_STATE_ACTIVE)

    repeated = shop.place_order("finished", state["card"])
    assert repeated.order_id == orders["finished"]
    assert repeated.state == checkout_pb2.CHECKOUT_STATE_CONFIRMED
    shop.add_two_mugs("browsing")  # A retry of the release's request: it must not count again.
    new = shop.place_order("browsing", state["card"])
    assert new.order.total == repeated.order.total
    shop.place_order("challenged", state["challenged card"], challenge_answer="yes")
    assert shop.tokenize(GOOD_CARD) == state["card"]

    sold = {orders["finished"], orders["challenged"], orders["unmailed"], new.order_id}
    for order_id in sold:
        shop.wait_for_stage(order_id, "done")
    shop.wait_for_stage(orders["unauthorized"], "failed")
    assert shop.stock() == (12, 0)
    files = upgraded.directory.glob("data/mails/*.eml")
    mails = [file for file in files if b"ann@example.com" not in file.read_bytes()]
    assert {mail.name.partition("@")[0] for mail in mails} == sold
    assert_same_output(release, "shop-output.json", describe_shop_output(upgraded))


def test_a_restored_cluster_has_the_released_data_and_output(
    release: Path, state: State, tmp_path: Path
) -> None:
    extract(release / "data", tmp_path, "snapshot")
    now_s = state["stopped_s"] + 31 * 86_400
    with Deployment(tmp_path, 3, now_s, free_port(PORTS)) as deployment:
        deployment.start_nodes(bootstrap=True)
        output = restore_snapshot(deployment)
        with deployment.connect() as db:
            for key in (CHECKPOINTED, LOGGED):
                check_sample(db, key, month_passed=True)
            if "log positions" in state:
                check_transactions(db)
        output |= describe_store_output(deployment)
    assert_same_output(release, "store-output.json", output)
