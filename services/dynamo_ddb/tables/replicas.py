"""Global tables: the replica updates of UpdateTable, and their description.

A global table is one transactional table with replicas in several regions. The cluster's schema
says which; the table's definition only adds which one is the witness, and each one's overrides.
An added replica also has its own deletion protection, which requests signed for its region address.

See design/regions.md#dynamodb-global-tables.
"""

from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from dynamo.transactions.dynamodb.definition import (
    Recovery,
    Replication,
    TableDefinition,
    load_definition,
)
from dynamo.transactions.dynamodb.regions import choose_replicas, list_present_regions
from dynamo.transactions.dynamodb.table_rules import check_replica_removal, is_protected
from dynamo_client import Database, TableInfo
from dynamo_ddb.errors import ResourceInUseException, ValidationException
from dynamo_ddb.names import REGION
from dynamo_ddb.tables.throughput import check_maximums

Members = dict[str, Any]
Change = Callable[[TableDefinition], TableDefinition]

GLOBAL_TABLE_VERSION = "2019.11.21"
PARAMETERS = frozenset({"ReplicaUpdates", "GlobalTableWitnessUpdates", "MultiRegionConsistency"})


class ReplicaOptions(NamedTuple):
    """How a gateway presents global tables, and how many replicas it reads."""

    region: str | None = None
    """Its own region, which `Replicas` omits; by default the first that it uses."""
    eventual_as_strong: bool = False
    """Whether a request for an eventually consistent global table gets a strong one."""
    allows_stale_reads: bool = False
    """Whether a read by key without `ConsistentRead` may be answered from one replica."""


class Replicas:
    def __init__(self, database: Database, options: ReplicaOptions) -> None:
        self._database = database
        self._region, self._eventual_as_strong = options.region, options.eventual_as_strong

    @property
    def region(self) -> str | None:
        """The gateway's own region."""
        self._region = self._region or self._database.region
        return self._region

    async def list_regions(self, info: TableInfo) -> dict[str, str]:
        """Return the status of each replica. Without regions, it is the one of the ARNs."""
        database = self._database
        if not database.view().ring.regions:
            return {REGION: "ACTIVE"}
        target, _ = await database.transactions.describe_regions(info.name)
        view = database.view()
        statuses = _find_statuses(target, list_present_regions(view.ring, view.by_name, info.name))
        witness = (load_definition(info.spec.metadata).replication or Replication()).witness
        return {region: status for region, status in statuses.items() if region != witness}

    async def describe(self, info: TableInfo, signed_region: str) -> Members:
        """Return the members that a `TableDescription` has because of the table's regions."""
        database = self._database
        if not database.view().ring.regions or info.state != "active":
            return {}
        target, is_moving = await database.transactions.describe_regions(info.name)
        view = database.view()
        present = list_present_regions(view.ring, view.by_name, info.name)
        members: Members = {"TableStatus": "UPDATING"} if is_moving else {}
        table = load_definition(info.spec.metadata)
        if len({*target, *present}) < 2:  # a native move may have left only an added replica
            return members | {"DeletionProtectionEnabled": is_protected(table, target)}
        replication = table.replication or Replication()
        members |= {"GlobalTableVersion": GLOBAL_TABLE_VERSION, "MultiRegionConsistency": "STRONG"}
        if signed_region in replication.protection:
            members["DeletionProtectionEnabled"] = replication.protection[signed_region]
        members["Replicas"] = []
        for region, status in _find_statuses(target, present).items():
            if region == replication.witness:
                members["GlobalTableWitnesses"] = [{"RegionName": region, "WitnessStatus": status}]
            elif region != self.region:
                overrides = replication.overrides.get(region, {})
                members["Replicas"].append(
                    {"RegionName": region, "ReplicaStatus": status} | overrides
                )
        return members

    async def plan(self, info: TableInfo, request: Members) -> tuple[dict[str, int], Change]:
        """Return where an UpdateTable request moves a table, if anywhere, and what it records.

        Raises DynamoDBError.
        """
        ring = self._database.view().ring
        updates, witness_updates = _parse_updates(request, ring.count_holders())
        current, is_moving = await self._database.transactions.describe_regions(info.name)
        table = load_definition(info.spec.metadata)
        witness, overrides = (old := table.replication or Replication()).witness, {**old.overrides}
        regions, protection = [*current], {**old.protection}
        for action, region, settings in updates:
            _apply_action("replica", action, region, regions, is_kind=region != witness)
            if action == "Delete":
                check_replica_removal(table, region)
            if action == "Create":
                protection[region] = False
                overrides[region], witness = {}, None if region == witness else witness
            overrides[region] = overrides.get(region, {}) | _parse_overrides(table, settings)
        for action, region, _ in witness_updates:
            if action == "Create" and witness in regions:
                raise ValidationException(f"The table has a witness in {witness}; delete it first")
            _apply_action("witness", action, region, regions, is_kind=region == witness)
            witness = region
        replicas = [region for region in regions if region != witness]
        if len(replicas) < (2 if witness in regions else 1):
            raise ValidationException(
                "A table needs at least one replica, and two beside a witness; "
                "create another replica first, or delete the witness too"
            )
        if not {*regions} <= current.keys():
            if is_moving:
                raise ResourceInUseException(f"Table is being updated: {info.name}; retry later")
            self._check_consistency(request, is_global=len(current) > 1)
        elif "MultiRegionConsistency" in request:
            raise ValidationException("MultiRegionConsistency is valid only with a Create action")
        kept = {region: each for region, each in overrides.items() if each and region in replicas}
        ordered = sorted(regions, key=lambda region: region == witness)
        moved = {} if regions == [*current] else choose_replicas(ring, ordered)
        protection = {region: each for region, each in protection.items() if region in replicas}

        def record(table: TableDefinition) -> TableDefinition:
            table = replace(table, recovery=_move_recovery(table.recovery, [*current], ordered))
            if len(regions) > 1:
                return replace(table, replication=Replication(witness, kept, protection))
            table = replace(table, is_protected=is_protected(table, protection))
            return replace(table, replication=Replication(witness, kept))

        return moved, record

    async def confine_protection(self, info: TableInfo, region: str, change: Change) -> Change:
        """Apply a change of deletion protection to the added replica in a region, if any."""
        regions = await self.list_regions(info)

        def change_replica(old: TableDefinition) -> TableDefinition:
            new, replication = change(old), old.replication or Replication()
            if len(regions) < 2 and replication.protection:
                return replace(new, replication=replace(replication, protection={}))
            if region not in regions or region not in replication.protection:
                return new
            protection = replication.protection | {region: new.is_protected}
            replication = replace(replication, protection=protection)
            return replace(new, is_protected=old.is_protected, replication=replication)

        return change_replica

    async def check_deletable(self, name: str) -> None:
        """Refuse a DeleteTable that in DynamoDB would have deleted one replica only."""
        if not self._database.view().ring.regions:
            return
        if len((await self._database.transactions.describe_regions(name)).regions) > 1:
            raise ValidationException(
                f"{name} is a global table, and DeleteTable would delete it in every region; "
                "first remove the other regions with UpdateTable and ReplicaUpdates"
            )

    def _check_consistency(self, request: Members, *, is_global: bool) -> None:
        mode = request.get("MultiRegionConsistency", "STRONG" if is_global else "EVENTUAL")
        if mode == "EVENTUAL" and not self._eventual_as_strong:
            raise ValidationException(
                "Global tables are strongly consistent here, and MultiRegionConsistency is "
                "EVENTUAL, its default; pass MultiRegionConsistency=STRONG, or start the gateway "
                "with --eventual-as-strong"
            )


def _move_recovery(
    recovery: Recovery | UnsetType, old: list[str], new: list[str]
) -> Recovery | UnsetType:
    """Drop the settings of removed replicas. A new first region without one inherits the old."""
    if not recovery:
        return UNSET
    days = {at: recovery.days[at] for at in ("", *new) if at in recovery.days}
    if new[0] != old[0] and new[0] in days:
        days[""] = days.pop(new[0])
    return replace(recovery, days=days) if days else UNSET


def _find_statuses(target: Collection[str], present: Collection[str]) -> dict[str, str]:
    statuses = {region: "ACTIVE" if region in present else "CREATING" for region in target}
    return statuses | {region: "DELETING" for region in present if region not in target}


def _parse_updates(
    request: Members, holders: dict[str, int]
) -> tuple[list[tuple[str, str, Members]], list[tuple[str, str, Members]]]:
    """Return the action, region and settings of each update of a replica, and of a witness."""
    if not holders:
        raise ValidationException(
            "ReplicaUpdates needs a cluster with regions; see `dynamo region init` and `region add`"
        )
    if others := sorted(request.keys() - PARAMETERS - {"TableName", "AttributeDefinitions"}):
        raise ValidationException(f"Replica updates cannot be combined with {others[0]}")
    lists = request.get("ReplicaUpdates", []), request.get("GlobalTableWitnessUpdates", [])
    if not any(lists) or any(len(update) != 1 for updates in lists for update in updates):
        raise ValidationException(
            "ReplicaUpdates or GlobalTableWitnessUpdates is required, with one action per update"
        )
    replicas, witnesses = (
        [
            (action, each["RegionName"], each)
            for update in updates
            for action, each in update.items()
        ]
        for updates in lists
    )
    regions = [region for _, region, _ in (*replicas, *witnesses)]
    for region in regions:
        if not holders.get(region):
            known = ", ".join(name for name, count in holders.items() if count)
            raise ValidationException(f"The cluster has no region {region}; choose from {known}")
        if regions.count(region) > 1:
            raise ValidationException(f"The region {region} has several actions; send only one")
    return replicas, witnesses


def _apply_action(
    kind: str, action: str, region: str, regions: list[str], *, is_kind: bool
) -> None:
    """Apply an action to the list of a table's regions. Raises ValidationException."""
    if action == "Create" and region in regions:
        raise ValidationException(f"Cannot create a {kind} in {region}: the table is there already")
    if action != "Create" and not (region in regions and is_kind):
        raise ValidationException(f"Cannot {action.lower()} the {kind} in {region}: there is none")
    if action == "Create":
        regions.append(region)
    elif action == "Delete":
        regions.remove(region)


def _parse_overrides(table: TableDefinition, settings: Members) -> Members:
    """Return a replica's settings as a `ReplicaDescription` has them."""
    overrides = {name: value for name, value in settings.items() if name != "RegionName"}
    known = {index.name for index in table.indexes if index.is_global}
    for index in overrides.get("GlobalSecondaryIndexes", ()):
        if index["IndexName"] not in known:
            raise ValidationException(f"The table has no global index {index['IndexName']}")
    for owner in (overrides, *overrides.get("GlobalSecondaryIndexes", ())):
        maximums = owner.get("OnDemandThroughputOverride", {})
        check_maximums(maximums, is_provisioned=table.throughput is not None)
    if table_class := overrides.pop("TableClassOverride", None):
        overrides["ReplicaTableClassSummary"] = {"TableClass": table_class}
    return overrides
