"""The DynamoDB gateways' on-demand backups, as the `dynamo` commands see them.

See design/transactions.md#dynamodb-backups.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import PurePath
from typing import Any

from msgspec import UNSET

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.transactions.dynamodb.definition import (
    Capacity,
    IndexDefinition,
    Keys,
    TableDefinition,
    Throughput,
)
from dynamo.transactions.storage import layout
from dynamo_client.backups.regions.scope import Scope
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.layout import find_id
from dynamo_client.backups.repository.locations import MANIFEST, open_location
from dynamo_client.backups.repository.suggestions import suggest_location
from dynamo_client.backups.restoring.table_restorer import SavedItems
from dynamo_client.backups.single_table.archive import FOLDER, TableArchive, TableBackup
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.sources import is_snapshot

_ID_OR_ARN = re.compile(r"(?:arn:.*/backup/)?([0-9]{14}-[0-9a-f]{8})")
_DEFAULT_N = 3
"""These backups do not record a table's number of replicas."""

Members = dict[str, Any]


@dataclass(frozen=True)
class OnDemandBackup:
    """A backup whose manifest is intact. Every method blocks and may raise DynamoError."""

    archive: TableArchive
    stored: TableBackup
    table: str
    definition: TableDefinition
    """As RestoreTableFromBackup creates it: without stream, TTL, tags or protection."""

    @property
    def taken(self) -> str:
        time = datetime.fromtimestamp(self.stored.time_ms / 1000, UTC)
        return time.isoformat(timespec="milliseconds")

    def describe(self) -> Members:
        """Return its entry in the JSON output of `backup list` and `backup verify`."""
        stored = self.stored
        return {
            "id": stored.id,
            "kind": "on-demand",
            "name": stored.description.get("name"),
            "taken": self.taken,
            "table": self.table,
            "items": stored.items,
            "bytes": sum(part.size for part in stored.parts),
            "key": "none" if stored.key_id is None else str(stored.key_id),
        }

    def verify(self) -> None:
        """Decode every item."""
        self.archive.verify_items(self.stored)

    def open(self) -> SavedItems:
        """Verify the backup, and return what a restore needs."""
        self.verify()
        stored, name = self.stored, layout.name_items(self.table)
        table: Members = {"name": name, "n": _DEFAULT_N, "conflict_rule": "strong"}
        scope = None
        if home := [*stored.description.get("regions", ())][:1]:  # Release 0.3.0 records none.
            table["regions"] = [[home[0], _DEFAULT_N]]
            scope = Scope(names=home, skipped={}, watermarks={})
        checksum = sha256(stored.stream.encode()).hexdigest()
        manifest = Manifest(
            self.taken, "", 0, [table], {}, {}, stored.items, sha256=checksum, regions=scope
        )
        batches = self.archive.read_items(stored)
        return SavedItems(manifest, self.table, self.definition.to_spec(), table, batches)


class OnDemandBackups:
    """Those of one location, at one moment. Blocks. Raises LocationError."""

    def __init__(self, location: str, keyring: Keyring | None = None) -> None:
        """`location` is a gateway's --backup-location, or its folder of on-demand backups."""
        self._location = location = location.rstrip("/")
        self.intact: dict[str, OnDemandBackup] = {}
        """By id, oldest first. Some may also have a problem with their parts."""
        self.problems: dict[str, str] = {}
        archive = TableArchive(f"{location}/{FOLDER}", keyring)
        found, self.problems = archive.survey()
        if not (found or self.problems) and PurePath(location).name == FOLDER:
            archive = TableArchive(location, keyring)
            found, self.problems = archive.survey()
        self.archive = archive
        for stored in found:
            try:
                table = stored.description["table"]
                backup = OnDemandBackup(archive, stored, table["TableName"], _define_table(table))
            except (AttributeError, KeyError, TypeError) as error:
                self.problems[stored.id] = f"its table's description is damaged: {error!r}"
            else:
                self.intact[stored.id] = backup

    def list_of(self, table: str | None) -> list[OnDemandBackup]:
        """Return the backups of one table, or of all; oldest first."""
        return [each for each in self.intact.values() if table in (None, each.table)]

    def select(self, id: str | None, table: str | None) -> OnDemandBackup:
        """Return a backup by id, or the newest. Raises InvalidRequest, CorruptData.

        It never passes over one that may be the table's, which would lose writes without a word.
        """
        if id is None:
            unreadable = self.problems.keys() - self.intact.keys()
            id = max([*unreadable, *(each.stored.id for each in self.list_of(table))], default="")
            if not id:
                known = ", ".join(sorted({each.table for each in self.list_of(None)})) or "none"
                problem = f"{self._location} has no backup of {table!r}; it has backups of {known}"
                remedy = suggest_location(self._location)
                raise InvalidRequest(f"{problem}; {remedy}" if remedy else problem)
        if id not in self.intact:
            if id in self.problems:
                other = "".join(f", such as {each.stored.id}" for each in self.list_of(table)[-1:])
                problem = f"backup {id} is unusable: {self.problems[id]}"
                raise CorruptData(f"{problem}; choose one with --backup{other}")
            raise InvalidRequest(f"{self._location} has no backup {id!r}; see `dynamo backup list`")
        backup = self.intact[id]
        if table not in (None, backup.table):
            raise InvalidRequest(f"{id} is a backup of {backup.table}; use that as --table")
        return backup


def parse_on_demand_id(backup: str | None, cluster: str | None) -> str | None:
    """Return the id if `--backup` names an on-demand backup. Raises InvalidRequest."""
    if (named := _ID_OR_ARN.fullmatch(backup or "")) is None:
        return None
    if cluster is not None:
        raise InvalidRequest("an on-demand backup is selected by its id alone; omit --cluster")
    return named[1]


def choose_on_demand(
    location: str,
    backup: str | None,
    cluster: str | None,
    keyring: Keyring | None,
    table: str | None = None,
) -> OnDemandBackup | None:
    """Return the on-demand backup that a command's options select. Blocks. Raises DynamoError.

    Return None if they select a cluster's: those are the default wherever there are any.
    """
    if is_snapshot(location):
        return None
    if backup is not None:
        id = parse_on_demand_id(backup, cluster)
        return None if id is None else OnDemandBackups(location, keyring).select(id, table)
    try:
        found = OnDemandBackups(location, keyring)
    except LocationOutage:
        raise
    except LocationError:  # The cluster's backups do not depend on that folder.
        return None
    if cluster is not None or not (found.intact or found.problems):
        return None
    files = open_location(location).list_files()
    if not any(find_id(file) and file.endswith(f"/{MANIFEST}") for file in files):
        return found.select(None, table)
    return None


def refuse_if_superseded(
    location: str, table: str, chosen: Manifest, keyring: Keyring | None
) -> None:
    """Raise InvalidRequest if the table has an on-demand backup that is newer. Blocks.

    That backup is not simply taken instead, because it may be another cluster's.
    """
    if is_snapshot(location):
        return
    try:
        found = OnDemandBackups(location, keyring).list_of(table)
    except LocationOutage:
        raise
    except LocationError:
        return
    # The time of a cluster's backup is rounded down to a second.
    taken = datetime.fromisoformat(chosen.taken)
    if found and datetime.fromisoformat(found[-1].taken) >= taken + timedelta(seconds=1):
        raise InvalidRequest(
            f"{table} has an on-demand backup as of {found[-1].taken}, which is newer than the "
            f"cluster's as of {chosen.taken}; add --backup {found[-1].stored.id} to restore it, or "
            "choose the cluster's with --backup or --at"
        )


def _define_table(table: Members) -> TableDefinition:
    """Convert the `TableDescription` that a backup stores."""
    types = {each["AttributeName"]: each["AttributeType"] for each in table["AttributeDefinitions"]}
    is_provisioned = table["BillingModeSummary"]["BillingMode"] == "PROVISIONED"

    def read_keys(owner: Members) -> Keys:
        names = [element["AttributeName"] for element in owner["KeySchema"]]
        return tuple((name, types[name]) for name in names)

    def read_throughput(owner: Members) -> Throughput | None:
        units = owner.get("ProvisionedThroughput") if is_provisioned else None
        return None if units is None else (units["ReadCapacityUnits"], units["WriteCapacityUnits"])

    def read_capacity(owner: Members) -> Capacity:
        return {name: owner[name] for name in owner.keys() & {"OnDemandThroughput"}}

    indexes = tuple(
        IndexDefinition(
            index["IndexName"],
            read_keys(index),
            is_global,
            index["Projection"]["ProjectionType"],
            tuple(sorted(index["Projection"].get("NonKeyAttributes", ()))),
            read_throughput(index),
            read_capacity(index) or UNSET,
            partition_count=sum(each["KeyType"] == "HASH" for each in index["KeySchema"]),
        )
        for member, is_global in (
            ("LocalSecondaryIndexes", False),
            ("GlobalSecondaryIndexes", True),
        )
        for index in table.get(member, ())
    )
    return TableDefinition(
        read_keys(table),
        indexes,
        read_throughput(table),
        table_class=table.get("TableClassSummary", {}).get("TableClass"),
        capacity=read_capacity(table) or UNSET,
        is_encrypted="SSEDescription" in table or UNSET,
    ).order_attributes(types)
