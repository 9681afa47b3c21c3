"""Trial restores: prove each table's latest restorable time by reading it as a restore does.

A trial decrypts, replays, merges and decodes every record. It writes to no cluster.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, DynamoError, InvalidRequest
from dynamo.model.keys import table_of_key
from dynamo.records.codec import decode_record, has_valid_digest
from dynamo.security.policy import Policy
from dynamo.strong.stored import read_register
from dynamo.util.durations import duration_ms
from dynamo_client.backups.continuous.node_logs import name_archive, report_trial
from dynamo_client.backups.continuous.periods import Timeline
from dynamo_client.backups.continuous.replay import replay_span, verify_log
from dynamo_client.backups.continuous.restorable import Latest, Restorable, find_restorable
from dynamo_client.backups.keys import load_optional_keyring
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, Identity, identify
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.verification import verify_backup
from dynamo_client.backups.sources import Source, read_backup
from dynamo_client.database import Database

RETRY_S = 900.0
"""The pause after a failed trial, unless the interval is shorter. The alert fires meanwhile."""
GRACE_S = 600.0
"""The least time by which a result may be late."""


class TrialSchedule:
    """Runs a trial restore of the connected cluster's backups `every` so often."""

    def __init__(
        self,
        location: str,
        every: str,
        key_file: str | Path | None,
        on_trial: Callable[[str], None],
    ) -> None:
        """`on_trial` receives each result: why it failed, or nothing. Raises InvalidRequest."""
        try:
            self._every_s = duration_ms(every) / 1000
        except ValueError as error:
            raise InvalidRequest(f"trial_every: {error}") from None
        self._location, self._archive = open_location(location), name_archive(location)
        self._key_file, self._on_trial = key_file, on_trial
        self._due_s: float | None = None
        self._failure = ""

    async def run_if_due(self, db: Database, next_call_s: float) -> None:
        """Run a trial if one is due, and tell the nodes the last result. Raises DynamoError."""
        loop = asyncio.get_running_loop()
        if self._due_s is None or loop.time() + next_call_s / 2 >= self._due_s:
            started_s, identity = loop.time(), identify(await db.status())
            self._failure = await asyncio.to_thread(self._find_failure, identity, db.time_ms())
            pause_s = min(self._every_s, RETRY_S) if self._failure else self._every_s
            self._due_s = started_s + pause_s
            self._on_trial(self._failure)
        wait_s = max(self._due_s - loop.time(), 0) + next_call_s
        grace_s = max(self._every_s, next_call_s, GRACE_S)
        await report_trial(db, self._archive, self._failure, round(1000 * (wait_s + grace_s)))

    def _find_failure(self, identity: Identity, now_ms: int) -> str:
        while True:
            used: set[str] = set()
            try:
                catalog = Catalog(self._location)
                if (own := Clusters(catalog).find_running(identity)) is None:
                    return "the location has no backup of this cluster"
                restorable = find_restorable(catalog, own.ids, now_ms)
                used = {each.backup for each in restorable.own_tables.values() if each}
                run_trial(catalog, restorable, load_optional_keyring(self._key_file))
            except DynamoError as error:
                if not (used and _is_pruned(catalog, used)):
                    return str(error)
            else:
                return ""


def run_trial(catalog: Catalog, restorable: Restorable, keyring: Keyring | None) -> int:
    """Read each of `own_tables` at its latest time, and return the number of records. Blocks.

    Damage is recorded in the location, which lowers the figure. Raises DynamoError.
    """
    groups: dict[Latest | None, list[str]] = {}
    for name, latest in restorable.own_tables.items():
        groups.setdefault(latest, []).append(name)
    if None in groups or restorable.newest is None:
        raise CorruptData(
            f"{', '.join(groups.get(None, ['the cluster']))} cannot be restored to any time; "
            "see `dynamo backup list`"
        )
    records = 0
    for latest, tables in groups.items():
        assert latest is not None, "every table has a time"
        try:
            records += _restore(catalog, latest, tables, keyring)
        except CorruptData:
            if not _is_pruned(catalog, {latest.backup}):
                verify_backup(catalog, catalog.backups[latest.backup], keyring)
                verify_log(catalog, latest.backup, keyring)
            raise
    return records


def _restore(catalog: Catalog, latest: Latest, tables: list[str], keyring: Keyring | None) -> int:
    if not latest.is_point:
        return _decode(read_backup(catalog, catalog.backups[latest.backup], keyring))
    timeline = Timeline(catalog, [latest.backup])
    if not timeline.spans:
        raise CorruptData(timeline.problems[latest.backup])
    (span,) = timeline.spans
    is_whole = any(first <= latest.time_ms <= last for first, last in span.list_intervals(None))
    return sum(
        _decode(replay_span(catalog, span, latest.time_ms, keyring, table))
        for table in ([None] if is_whole else tables)
    )


def _decode(source: Source) -> int:
    """Return the number of records. Raises CorruptData for one that a node would refuse."""
    tables, count = {table["id"]: table for table in source.manifest.tables}, 0
    if source.users is not None:
        Policy.decoded(source.users)
    for key, record in source.read_records():
        if (table := tables.get(table_of_key(key))) is None:
            raise CorruptData("a saved record belongs to no table; use another backup")
        if table["conflict_rule"] == "strong":
            read_register(record)
        elif has_valid_digest(record):
            decode_record(record)
        else:
            raise CorruptData(f"a saved record of {table['name']} has a wrong digest")
        count += 1
    return count


def _is_pruned(catalog: Catalog, ids: set[str]) -> bool:
    """Return whether one of these backups has been deleted since the catalog was read."""
    try:
        return not all(map(catalog.reload().is_finished, ids))
    except DynamoError:
        return False
