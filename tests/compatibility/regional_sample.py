"""What a release's regional cluster holds: every table kind, and the backups that cover them."""

from datetime import datetime
from typing import Any

from deployment import EVERY_REGION, Deployment, wait_until
from drivers.ddb_clients import Client, build_key_schema, build_types, placeholders, wire
from dynamodb_sample import TABLE, open_clients, write_dynamodb
from store_sample import CHECKPOINTED, LOGGED, write_sample
from transaction_sample import interrupt_clients, write_transactions

from dynamo_client import InvalidRequest, sync, sync_backups

ARCHIVE, GATEWAY_BACKUPS = "archive", "gateway-backups"
GATEWAY_OPTIONS = (
    "--regions=eu,us",
    f"--backup-location={GATEWAY_BACKUPS}",
    "--backup-key-file=backup.key",
)
PARCELS, DELETED = "parcels", "deleted-parcels"
"""DynamoDB tables with recovery on and a multi-attribute index key."""
STAGES = ("backed up", "archived", "latest")
"""The values of one item in turn: in a backup, at a recorded time, and at the last point."""
UNSHIPPED_KEYS = [f"unshipped-{number}" for number in range(12)]
"""Written to `cart` in eu while us was down."""


def build_parcel(stage: str) -> dict[str, Any]:
    return wire(pk="parcel", country="FR", city="Lyon", stage=stage)


def write_regional_sample(deployment: Deployment) -> dict[str, Any]:
    """Return the times and ARNs that an operator may have noted. Leaves us stopped."""
    deployment.run("-m", "dynamo_node", "keys", "create", "backup.key")
    deployment.start_dynamodb(*GATEWAY_OPTIONS)
    with deployment.connect(regions=["eu"]) as db, open_clients(deployment) as (client, streams):
        db.create_table("monthly", conflict_rule="lww", regions=EVERY_REGION, quorum="global")
        db.alter_table("monthly", ttl="30d")
        write_sample(db, CHECKPOINTED)
        state = write_dynamodb(client, streams)
        _make_global(client)
        for table in (PARCELS, DELETED):
            _create_parcels(client, table)
        _write_stage(db, client, STAGES[0])
        state["backup"] = _back_up(client)

        deployment.start_archiver(ARCHIVE)
        wait_for_point(deployment, db)
        write_sample(db, LOGGED)
        state |= write_transactions(db, deployment.now_s())
        interrupt_clients(deployment)
        _write_stage(db, client, STAGES[1])
        state["archived at"] = wait_for_point(deployment, db).isoformat()
        state["gateway archived at"] = _wait_for_gateway_point(deployment, client).isoformat()
        _write_stage(db, client, STAGES[2])
        client.delete_table(TableName=DELETED)
        wait_until(lambda: DELETED not in client.list_tables()["TableNames"], "it is deleted")
        deployment.stop("dynamodb", "archiver")

        deployment.stop("n3")
        for key in UNSHIPPED_KEYS:
            db.table("cart").put(key, key)
    return state


def wait_for_point(deployment: Deployment, db: sync.Database) -> datetime:
    """Return a restorable time of ARCHIVE that has every write so far."""
    location, after_s = deployment.directory / ARCHIVE, deployment.now_s() + 3

    def list_later_ends() -> list[datetime]:
        try:
            periods = sync_backups.list_periods(db, location)
        except InvalidRequest:  # The first backup is not complete yet.
            return []
        return [period.end for period in periods if period.end.timestamp() > after_s]

    wait_until(list_later_ends, "the archive has a later point")
    return list_later_ends()[-1]


def wait_until_active(client: Client, table: str) -> None:
    wait_until(
        lambda: client.describe_table(TableName=table)["Table"]["TableStatus"] == "ACTIVE",
        f"{table} is active",
    )


def query_parcels(client: Client, table: str) -> list[Any]:
    """Return the items through the multi-attribute index."""
    found = client.query(
        TableName=table,
        IndexName="by-place",
        KeyConditionExpression="country = :country AND city = :city",
        ExpressionAttributeValues=placeholders(country="FR", city="Lyon"),
    )
    return list(found["Items"])


def _make_global(client: Client) -> None:
    updates = [{"Create": {"RegionName": "us"}}]
    client.update_table(TableName=TABLE, ReplicaUpdates=updates, MultiRegionConsistency="STRONG")
    wait_until_active(client, TABLE)


def _create_parcels(client: Client, table: str) -> None:
    keys = [{"AttributeName": name, "KeyType": "HASH"} for name in ("country", "city")]
    index = {"IndexName": "by-place", "KeySchema": keys, "Projection": {"ProjectionType": "ALL"}}
    client.create_table(
        TableName=table,
        AttributeDefinitions=build_types(pk="S", country="S", city="S"),
        KeySchema=build_key_schema("pk"),
        GlobalSecondaryIndexes=[index],
        BillingMode="PAY_PER_REQUEST",
    )
    recovery = {"PointInTimeRecoveryEnabled": True}
    client.update_continuous_backups(TableName=table, PointInTimeRecoverySpecification=recovery)


def _write_stage(db: sync.Database, client: Client, stage: str) -> None:
    db.strong("ledger").put("stage", stage)
    db.table("session").put("stage", stage)
    for table in (PARCELS, DELETED):
        client.put_item(TableName=table, Item=build_parcel(stage))


def _back_up(client: Client) -> str:
    """Return the ARN of an on-demand backup of PARCELS."""
    arn: str = client.create_backup(TableName=PARCELS, BackupName="first")["BackupDetails"][
        "BackupArn"
    ]

    def is_available() -> bool:
        details = client.describe_backup(BackupArn=arn)["BackupDescription"]["BackupDetails"]
        return bool(details["BackupStatus"] == "AVAILABLE")

    wait_until(is_available, "the backup is available")
    return arn


def _wait_for_gateway_point(deployment: Deployment, client: Client) -> datetime:
    after_s = deployment.now_s() + 3

    def find_later() -> Any:
        found = client.describe_continuous_backups(TableName=PARCELS)
        recovery = found["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        latest = recovery.get("LatestRestorableDateTime")
        return latest and latest.timestamp() > after_s and latest

    wait_until(find_later, "the gateway's archive has a later point")
    return find_later()
