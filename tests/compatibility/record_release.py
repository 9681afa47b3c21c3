"""Record the importable release's data and interface: `python record_release.py DIR [PART...]`.

See README.md in this directory. Needs GNU tar, xz and util-linux's fallocate.
"""

import json
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import changing_sample
import forced_sample
import outage_sample
import partial_sample
import rewound_sample
import shared_sample
import shrunk_sample
from catalog_sample import read_catalog, write_catalog
from changing_sample import BEFORE, COPYING, FOUNDERS, NEWCOMERS, PARTITIONS, PENDING
from deployment import Deployment, extract, wait_for_exit, wait_until
from describe_commands import describe_commands
from describe_http import describe_http
from describe_output import (
    describe_dynamodb_metrics,
    describe_regional_output,
    describe_secured_output,
    describe_shop_output,
    describe_store_output,
    restore_snapshot,
    run_dynamo,
)
from describe_protos import describe_protos
from describe_python import describe_names
from dynamodb_sample import open_clients, write_dynamodb
from embedded_sample import DIRECTORY
from expiry_sample import HOUR_S, create_expiring_tables, write_expiring, write_expiring_dynamodb
from imported_sample import read_imported, write_imported
from interface_facts import save_snapshot
from regional_sample import ARCHIVE, GATEWAY_BACKUPS, write_regional_sample
from rest_sample import read_rest_sample, write_rest_sample
from rewound_sample import KEPT, LOST, NEW
from secured_sample import CHAINS, NOTE, write_backups, write_users
from shop_client import CHALLENGED_CARD, GOOD_CARD, ShopClient
from store_sample import CHECKPOINTED, EXPORTED_TABLES, HINTED_KEYS, LOGGED, write_sample
from transaction_sample import INTENTS, count_intents, interrupt_clients, write_transactions

from dynamo.storage import DirectoryInUse
from dynamo.storage.offline import read_store
from dynamo_client import sync, sync_backups

START_S = 1_735_689_600  # 2025-01-01
PORT = 20_700
RECORDING_S_MAX = 240
"""Transaction tokens last for ten minutes, which must also cover the tests and their downtime."""


def write_transactional_tables(
    deployment: Deployment, output: Path, key: str = "dummy:dummy"
) -> dict[str, Any]:
    """Write through a gateway first, and stop it: its maintainer would resolve later intents."""
    deployment.start_dynamodb()
    with open_clients(deployment, key) as clients:
        state = write_dynamodb(*clients)
        if not deployment.tls:
            write_expiring_dynamodb(clients[0], deployment.now_s())
    if not deployment.tls:
        save_snapshot(output / "dynamodb-output.json", describe_dynamodb_metrics(deployment))
    deployment.stop("dynamodb")
    with deployment.connect() as db:
        state |= write_transactions(db, deployment.now_s())
    return state


def write_store(deployment: Deployment, output: Path) -> dict[str, Any]:
    """Write the samples, a snapshot and exports."""
    deployment.start_nodes(bootstrap=True)
    with deployment.connect() as db:
        db.create_table("monthly", conflict_rule="lww")
        db.alter_table("monthly", ttl="30d")
        db.create_table("dropped")
        db.table("dropped").put("key", "value")
        write_sample(db, CHECKPOINTED)
        create_expiring_tables(db)
        write_expiring(db, CHECKPOINTED)
    deployment.stop(*deployment.nodes)
    deployment.start_nodes()
    state = write_transactional_tables(deployment, output)
    with deployment.connect() as db:
        db.drop_table("dropped")
        write_sample(db, LOGGED)
        write_expiring(db, LOGGED)
        interrupt_clients(deployment)
        sync_backups.snapshot(db, snapshot := deployment.directory / "snapshot")
        assert count_intents(snapshot) >= INTENTS, "the nodes resolved them first; record again"
        exports = deployment.directory / "exports"
        exports.mkdir()
        for table in EXPORTED_TABLES:
            for extension in ("jsonl", "parquet"):
                sync_backups.export_table(db, table, str(exports / f"{table}.{extension}"))
    return state


def collect_tokens(db: sync.Database) -> dict[str, Any]:
    """Return the opaque values that an application may have stored."""
    session = db.session()
    session.table("session").put("own write", "visible")
    tokens = {
        "session": session.token().hex(),
        "context": db.table("cart").put("contested", "covered").hex(),
        "version": db.strong("ledger").put("versioned", "old"),
    }
    db.table("cart").put("contested", "concurrent")
    for table in (db.table("cart"), db.strong("ledger")):
        page = table.query(CHECKPOINTED, limit=1)
        list(page)
        tokens[f"query {table.name}"] = page.cursor.hex()
        changes = table.watch()
        changes.begin()
        tokens[f"watch {table.name}"] = changes.cursor.hex()
        table.put("watched", "after the cursor")
    scan = db.table("monthly").scan(limit=1)
    (first,) = scan
    return tokens | {"scan": scan.cursor.hex(), "scanned key": first.key.decode()}


def save_responses(read: Callable[[], dict[str, Any]], file: Path) -> None:
    """Save the REST responses once event consumers and timers have stopped changing them."""
    readings = [read()]
    while len(readings) < 3 or readings[-1] != readings[-3]:
        assert len(readings) < 20, "the responses keep changing"
        threading.Event().wait(3)
        readings.append(read())
    save_snapshot(file, readings[-1])


def write_shop(deployment: Deployment, output: Path) -> dict[str, Any]:
    """Leave one finished saga, three unfinished ones, a cart and a session."""
    deployment.start_shop()
    deployment.start_shop_gateway()
    rest = write_rest_sample(deployment)
    shop = ShopClient(deployment)
    price = {"currency_code": "EUR", "units": 8, "nanos": 990_000_000}
    shop.call("catalog", "PutProduct", product={"product_id": "mug", "name": "Mug", "price": price})
    shop.call("inventory", "Adjust", product_id="mug", difference=20, request_id="stock")
    write_catalog(shop)
    session = shop.call("session", "Create", user_id="browsing")
    card, challenged_card = shop.tokenize(GOOD_CARD), shop.tokenize(CHALLENGED_CARD)
    for user in ("finished", "challenged", "unmailed", "unauthorized", "browsing"):
        shop.add_two_mugs(user)

    orders = {"finished": shop.place_order("finished", card).order_id}
    shop.wait_for_stage(orders["finished"], "done")
    save_snapshot(output / "shop-output.json", describe_shop_output(deployment))
    save_responses(lambda: read_rest_sample(deployment, rest), output / "responses.json")
    save_snapshot(output / "catalog.json", read_catalog(shop))
    orders["challenged"] = shop.place_order("challenged", challenged_card).order_id
    deployment.kill("sink")
    orders["unmailed"] = shop.place_order("unmailed", card).order_id
    wait_until(lambda: shop.saga(orders["unmailed"]).steps[-1].name == "mail", "the mail is due")
    deployment.kill("provider")
    orders["unauthorized"] = shop.place_order("unauthorized", card).order_id
    assert shop.stock() == (16, 4)
    deployment.kill("serve", "vault", "gateway")
    return {
        "rest": rest,
        "orders": orders,
        "card": card,
        "challenged card": challenged_card,
        "shop session": session.session_id,
    }


def record_data(work: Path, output: Path) -> None:
    """Archive a cluster in which n4 stopped cleanly and the others were killed holding hints."""
    with Deployment(work, 4, START_S, PORT) as deployment:
        state = write_store(deployment, output)
        state |= write_shop(deployment, output)
        deployment.run("-m", "application_sample", deployment.seeds)
        with deployment.connect() as db:
            state |= collect_tokens(db)
            deployment.stop("n4")
            for key in HINTED_KEYS:
                db.table("cart").put(key, key, w=3)
        state |= {"hints": deployment.count_hints("n4"), "stopped_s": deployment.now_s()}
        assert state["hints"] > 0
        assert state["stopped_s"] < START_S + RECORDING_S_MAX, "record again on an idle machine"
    (output / "state.json").write_text(json.dumps(state, indent=2) + "\n")
    for mail in work.glob("data/mails/*.eml"):
        if not mail.name.startswith(tuple(state["orders"].values())):
            mail.unlink()
    archive(work, output / "data.tar.xz", "data", "snapshot", "exports")


def record_secured(work: Path, output: Path) -> None:
    """Archive a killed node with users, a rotated encryption key and backups."""
    with Deployment(work, 1, START_S, PORT, secure=True) as deployment:
        deployment.run("-m", "dynamo_node", "keys", "create", "data.key")
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            state = write_users(db)
            db.create_table("notes", compression="zstd")
            db.table("notes").put(CHECKPOINTED, NOTE)
        state |= write_transactional_tables(deployment, output, state["keys"]["biller"])
        interrupt_clients(deployment)
        deployment.stop("n1")
        deployment.run("-m", "dynamo_node", "keys", "rotate", "data.key")
        deployment.start_nodes()
        with deployment.connect() as db:
            db.table("notes").put(LOGGED, NOTE)
            write_backups(deployment, db)
            state["anchors"] = [report.anchor for report in db.security.verify_audit()]
        state["stopped_s"] = deployment.now_s()
    (output / "secured-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "secured.tar.xz", "data", "data.key", *CHAINS)
    with Deployment(work, 1, state["stopped_s"] + 120, PORT, secure=True) as deployment:
        deployment.start_nodes()
        save_snapshot(output / "secured-output.json", describe_secured_output(deployment))


def record_regional(work: Path, output: Path) -> None:
    """Archive killed nodes in two regions, with workers, and their continuous backups."""
    with Deployment(work, 3, START_S, PORT, regional=True) as deployment:
        deployment.start_nodes(bootstrap=True)
        state = write_regional_sample(deployment)
        state["stopped_s"] = deployment.now_s()
    (output / "regional-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "regional.tar.xz", "data", ARCHIVE, GATEWAY_BACKUPS, "backup.key")
    with Deployment(work, 3, state["stopped_s"] + 120, PORT, regional=True) as deployment:
        deployment.environment["SLEPT_S"] = "120"  # A clock jump would add a field to the status.
        deployment.start_nodes()
        save_snapshot(output / "regional-output.json", describe_regional_output(deployment))


def record_embedded(work: Path, output: Path) -> None:
    """Archive the directories of a program and of a Django site that crashed."""
    with Deployment(work, 1, START_S, PORT) as deployment:
        assert wait_for_exit(deployment.start_embedded("write")) == 0
        assert wait_for_exit(deployment.start_embedded("write", "shared_sample")) == 0
        store = work / shared_sample.DIRECTORY / "n1"
        wait_until(lambda: is_closed(store), "the site's background node has stopped")
        state = {"stopped_s": deployment.now_s()}
    (output / "embedded-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "embedded.tar.xz", DIRECTORY)
    archive(work, output / "shared.tar.xz", shared_sample.DIRECTORY)


def is_closed(store: Path) -> bool:
    with suppress(DirectoryInUse), read_store(str(store)):
        return True
    return False


def record_outage(work: Path, output: Path) -> None:
    """Archive three nodes while n1 is apart, and again when it has met n2 and n3 is down."""
    backups = work / outage_sample.BACKUPS
    with Deployment(work, 3, START_S, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            start_s = deployment.now_s()
            outage_sample.write_together(deployment, db, start_s)
            sync_backups.create_backup(db, backups, processes=3)
        deployment.stop("n2", "n3")
        outage_sample.send_attempts(deployment, "n1", start_s)
        deployment.stop("n1")
        deployment.start_nodes("n2", "n3")
        outage_sample.send_attempts(deployment, "n2", start_s)
        with deployment.connect() as db:
            outage_sample.touch_without_n1(db)
    later_s = start_s + 2 * HOUR_S
    outage_sample.strip_store(work / "data" / "n1", later_s)
    subprocess.run(["cp", "-a", "--sparse=always", "data", "apart-data"], cwd=work, check=True)
    with Deployment(work, 3, later_s, PORT) as deployment:
        deployment.environment["SLEPT_S"] = str(2 * HOUR_S)
        deployment.start_nodes("n1", "n2")
        for node in ("n1", "n2"):
            outage_sample.wait_for_records(deployment, node, outage_sample.is_merged)
        with deployment.connect() as db:
            sync_backups.create_backup(db, backups, processes=2)
    (output / "outage-state.json").write_text(json.dumps({"start_s": start_s}, indent=2) + "\n")
    archive(work, output / "outage.tar.xz", "data", "apart-data", backups.name)


def record_rewound(work: Path, output: Path) -> None:
    """Archive three killed nodes that had returned to copies of their directories."""
    state: dict[str, Any] = {}
    with Deployment(work, 3, START_S, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            rewound_sample.create_accounts(db)
            state[KEPT] = rewound_sample.write_stage(db, KEPT)
        deployment.stop(*deployment.nodes)
        subprocess.run(["cp", "-a", "--sparse=always", "data", "copy"], cwd=work, check=True)
        deployment.start_nodes()
        with deployment.connect() as db:
            state[LOST] = rewound_sample.write_stage(db, LOST)
        deployment.kill(*deployment.nodes)
        shutil.rmtree(work / "data")
        (work / "copy").rename(work / "data")
        deployment.start_nodes()
        with deployment.connect() as db:
            sync_backups.mark_restored(db)
            state[NEW] = rewound_sample.write_stage(db, NEW)
            rewound_sample.restore_ledger(deployment, db)
            state["versions"] = rewound_sample.read_versions(db)
        rewound_sample.write_hedged(deployment)
        state["stopped_s"] = deployment.now_s()
    (output / "rewound-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "rewound.tar.xz", "data")


def record_imported(work: Path, output: Path) -> None:
    """Archive a killed shop whose catalog came from a file."""
    with Deployment(work, 3, START_S, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        deployment.start_shop()
        deployment.start_shop_gateway()
        orders = write_imported(deployment)
        save_responses(lambda: read_imported(deployment, orders), output / "imported.json")
        state = {"orders": orders, "stopped_s": deployment.now_s()}
    (output / "imported-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "imported.tar.xz", "data")


def record_changing(work: Path, output: Path) -> None:
    """Archive six nodes that were killed while copying, and again while the change awaited n6."""
    with Deployment(work, 6, START_S, PORT, partitions=PARTITIONS) as deployment:
        changing_sample.found_cluster(deployment)
        with deployment.connect() as db:
            rewound_sample.create_accounts(db)
            changing_sample.write_stage(db, BEFORE)
            deployment.start_newcomers(*NEWCOMERS)
            changing_sample.commit_change(deployment)
            changing_sample.write_stage(db, COPYING)
            wait_until(lambda: all(changing_sample.count_copied(deployment)), "each has copied")
            deployment.kill(*deployment.nodes)
        shutil.copytree(work / "data", work / f"{COPYING}-data")
        deployment.start_nodes(*FOUNDERS)
        deployment.start_newcomers(*NEWCOMERS[:-1])
        wait_until(lambda: "pending: " in str(run_dynamo(deployment, "transfers")), "it is pending")
        with deployment.connect() as db:
            changing_sample.write_stage(db, PENDING)
        state = {"stopped_s": deployment.now_s()}
    (work / "data").rename(work / f"{PENDING}-data")
    (output / "changing-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "changing.tar.xz", f"{COPYING}-data", f"{PENDING}-data")


def record_forced(work: Path, output: Path) -> None:
    """Archive three killed nodes after the loss of n3's disk. n2 has missed two revocations."""
    with Deployment(work, 3, START_S, PORT, secure=True) as deployment:
        deployment.run("-m", "dynamo_node", "keys", "create", "data.key")
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            forced_sample.create_tables(deployment, db)
            assert run_dynamo(deployment, "mark-restored --one-instant")[0] == 0
        with deployment.connect() as db:
            state: dict[str, Any] = {"cursors": forced_sample.write_items(db)}
            state["before"] = forced_sample.read_tables(db)
        deployment.kill("n3")
        shutil.rmtree(work / "data" / "n3")
        force = "member force n3 --yes"
        wait_until(lambda: run_dynamo(deployment, force)[0] == 0, "n3 is given up")
        deployment.start_newcomers("n3")
        deployment.wait_until_serving()
        with deployment.connect() as db:
            forced_sample.wait_for_reset(db, state["before"]["drafts"][0])
            state["after"] = forced_sample.read_tables(db)
            forced_sample.grant_access(db)
            deployment.kill("n2")
            forced_sample.revoke_access(db)
        state["stopped_s"] = deployment.now_s()
    (output / "forced-state.json").write_text(json.dumps(state) + "\n")
    archive(work, output / "forced.tar.xz", "data", "data.key")


def record_shrunk(work: Path, output: Path) -> None:
    """Archive the three killed nodes that remained after a completed ring change."""
    with Deployment(work, 4, START_S, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            cursor = shrunk_sample.write_after_cursor(db)
        shrunk_sample.remove_leaver(deployment)
        state = {"cursor": cursor, "stopped_s": deployment.now_s()}
    shutil.rmtree(work / "data" / shrunk_sample.LEAVER)
    (output / "shrunk-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "shrunk.tar.xz", "data")


def record_partial(work: Path, output: Path) -> None:
    """Archive five killed nodes that have tables with a PR and receipts of puts, and a snapshot."""
    with Deployment(work, partial_sample.NODES, START_S, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        versions = []
        for _ in range(partial_sample.WRITERS):
            with deployment.connect() as db:
                versions.append(partial_sample.write_receipt(db))
        with deployment.connect() as db:
            partial_sample.write_tables(db)
            sync_backups.snapshot(db, work / "snapshot")
        state = {"versions": versions, "stopped_s": deployment.now_s()}
    (output / "partial-state.json").write_text(json.dumps(state, indent=2) + "\n")
    archive(work, output / "partial.tar.xz", "data", "snapshot")


def archive(work: Path, file: Path, *members: str) -> None:
    for segment in work.glob("*data/**/log-*"):
        subprocess.run(["fallocate", "--dig-holes", segment], check=True)
    tar = ["tar", "--sparse", "--numeric-owner", "--owner=0", "--group=0", f"--mtime=@{START_S}"]
    subprocess.run([*tar, "-I", "xz -9", "-cf", file, *members], cwd=work, check=True)


def record_interface(work: Path, output: Path) -> None:
    names = (output / "names.txt").read_text().split()
    save_snapshot(output / "python.json", describe_names(names))
    save_snapshot(output / "commands.json", describe_commands())
    save_snapshot(output / "protos.json", describe_protos())
    save_snapshot(output / "http.json", describe_http())
    extract(output / "data", work, "snapshot")
    with Deployment(work, 3, START_S + 3600, PORT) as deployment:
        deployment.start_nodes(bootstrap=True)
        snapshot = restore_snapshot(deployment) | describe_store_output(deployment)
    save_snapshot(output / "store-output.json", snapshot)


PARTS = {
    "data": record_data,
    "secured": record_secured,
    "regional": record_regional,
    "embedded": record_embedded,
    "outage": record_outage,
    "rewound": record_rewound,
    "imported": record_imported,
    "changing": record_changing,
    "forced": record_forced,
    "shrunk": record_shrunk,
    "partial": record_partial,
    "interface": record_interface,
}

if __name__ == "__main__":
    for part in sys.argv[2:] or PARTS:
        with TemporaryDirectory() as directory:
            PARTS[part](Path(directory), Path(sys.argv[1]).resolve())
