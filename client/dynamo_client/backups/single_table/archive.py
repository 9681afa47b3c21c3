"""Backups of single tables in a directory or bucket. Each is complete in itself.

    ID.ATTEMPT/items.N        parts, as in `repository.streams`, but not sorted
    ID.ATTEMPT/backup.json    the manifest, written last and deleted first
    ID.ATTEMPT/damaged        left by a `dynamo backup verify` that failed
    ID.ATTEMPT/deleted        a deletion that other clusters may contest (`deletions`)

Each attempt to write a backup has its own directory, so a writer that has been replaced cannot
damage its successor's files. The last attempt with a manifest is the backup.
"""

import asyncio
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

import msgpack

from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.model.types import ItemKey
from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.transactions.values import Record
from dynamo_client.backups.repository.files import LocationError, LocationOutage, MissingFile
from dynamo_client.backups.repository.locations import MANIFEST, open_location
from dynamo_client.backups.repository.streams import (
    Part,
    Row,
    StreamWriter,
    part_file,
    read_part,
    read_stream,
)
from dynamo_client.backups.restoring.committed_items import Batches
from dynamo_client.backups.snapshots.manifest import check_fields, encode_fields

FORMAT = 1
FOLDER = "dynamodb"
"""Where a gateway keeps these backups within its location."""
BATCH_BYTES = 256 << 10
"""Encoded items that are decoded at once."""

_DAMAGED, _DELETED = "damaged", "deleted"
_FILE = re.compile(r"(?P<id>[0-9][0-9a-f-]+)\.(?P<attempt>[0-9]{1,9})/(?P<name>[^/]+)")


@dataclass(frozen=True)
class TableBackup:
    """A manifest. The field names are the keys of backup.json."""

    id: str
    attempt: int
    time_ms: int
    description: dict[str, Any]
    """What the writer needs to know about the table. It is not encrypted."""
    items: int
    item_bytes: int
    key_id: int | None
    parts: list[Part]
    format: int = FORMAT

    @property
    def stream(self) -> str:
        return _name_file(self.id, self.attempt, "items")


class TableArchive:
    """Every method may raise LocationError. Ids start with a digit."""

    def __init__(self, location: str, keyring: Keyring | None) -> None:
        """Raises InvalidRequest for a malformed location."""
        self._location, self.keyring = open_location(location), keyring

    async def list_attempts(self) -> dict[str, int]:
        """Return the attempt of each complete backup, by id."""
        return _find_attempts(await asyncio.to_thread(self._list_files))

    async def list_with_deletions(self) -> tuple[dict[str, int], dict[str, int]]:
        """Return the result of `list_attempts`, and the part of it that has a deletion mark."""
        files = await asyncio.to_thread(self._list_files)
        attempts = _find_attempts(files)
        marked = {(m["id"], int(m["attempt"])) for m in files if m["name"] == _DELETED}
        return attempts, dict(marked & attempts.items())

    async def read_deletion(self, id: str, attempt: int) -> bytes:
        """Return the content of a backup's deletion mark; empty if it has none."""
        try:
            return await asyncio.to_thread(self._location.read, _name_file(id, attempt, _DELETED))
        except MissingFile:
            return b""

    async def write_deletion(self, id: str, attempt: int, content: bytes) -> None:
        await asyncio.to_thread(self._location.replace, _name_file(id, attempt, _DELETED), content)

    async def read_manifest(self, id: str, attempt: int) -> TableBackup | None:
        """Return None if the backup has been deleted. Raises CorruptData or InvalidRequest."""
        return await asyncio.to_thread(self._load_manifest, id, attempt)

    def survey(self) -> tuple[list[TableBackup], dict[str, str]]:
        """Return the readable manifests, and the known problems by id. Reads no items. Blocks."""
        files, backups, problems = self._location.list_files(), [], {}
        for id, attempt in _find_attempts(_match_files(files)).items():
            try:
                backup = self._load_manifest(id, attempt)
            except LocationOutage:
                raise
            except (CorruptData, InvalidRequest, LocationError) as error:
                problems[id] = str(error)
                continue
            if backup is None:
                continue
            backups.append(backup)
            if _name_file(id, attempt, _DAMAGED) in files:
                problems[id] = "it has failed a verification"
            for number, part in enumerate(backup.parts):
                file = part_file(backup.stream, number)
                if file not in files or files[file].size != part.size:
                    problems[id] = f"{file} is missing or truncated"
        return backups, problems

    async def check_writable(self, id: str) -> None:
        """Write a file among those of a backup, and delete it if the credentials allow that."""
        file = _name_file(id, 0, "probe")
        await asyncio.to_thread(self._location.write, file, b"")
        with suppress(LocationError):
            await asyncio.to_thread(self._location.delete, file)

    async def write(
        self, id: str, attempt: int, time_ms: int, description: dict[str, Any], batches: Batches
    ) -> TableBackup:
        """Store the items. The backup does not exist until `commit`."""
        writer = StreamWriter(self._location, _name_file(id, attempt, "items"), self.keyring)
        items = size = 0
        async for batch in batches:
            size += await asyncio.to_thread(_write_items, writer, batch)
            items += len(batch)
        await asyncio.to_thread(writer.flush)
        key_id = None if self.keyring is None else self.keyring.active_id
        return TableBackup(id, attempt, time_ms, description, items, size, key_id, writer.parts)

    async def commit(self, backup: TableBackup) -> None:
        file = _name_file(backup.id, backup.attempt, MANIFEST)
        await asyncio.to_thread(self._location.write, file, encode_fields(asdict(backup)))

    async def delete(self, id: str, *, before_attempt: int | None = None) -> None:
        """Delete all attempts, or the earlier ones."""
        files = [match for match in await asyncio.to_thread(self._list_files) if match["id"] == id]
        for match in sorted(files, key=lambda m: (m["name"] != MANIFEST, int(m["attempt"]))):
            if before_attempt is None or int(match["attempt"]) < before_attempt:
                await asyncio.to_thread(self._location.delete, match[0])

    async def verify(self, backup: TableBackup) -> None:
        """Check the key, and then every part's checksum. Raises CorruptData or KeyUnavailable."""
        await anext(self.read_items(backup), None)
        for number, part in enumerate(backup.parts):
            file = part_file(backup.stream, number)
            try:
                await asyncio.to_thread(read_part, self._location, file, part)
            except MissingFile as error:
                raise _build_incomplete(error) from None

    def verify_items(self, backup: TableBackup) -> None:
        """Decode every item, and record the result for `survey`. Blocks. Raises DynamoError."""
        mark = _name_file(backup.id, backup.attempt, _DAMAGED)
        try:
            if (count := sum(map(len, self._decode(backup)))) != backup.items:
                raise CorruptData(f"backup {backup.id} has {count:,} of {backup.items:,} items")
        except CorruptData as error:
            try:
                self._location.replace(mark, f"{error}\n".encode())
            except LocationError as failure:
                warn(backup.id, f"`dynamo backup list` will not show the damage: {failure}")
            raise
        with suppress(LocationError):
            if mark in self._location.list_folder(mark.partition("/")[0]):
                self._location.delete(mark)

    async def read_items(self, backup: TableBackup) -> Batches:
        """Yield the items. Raises CorruptData or KeyUnavailable."""
        batches = self._decode(backup)
        while batch := await asyncio.to_thread(next, batches, None):
            yield batch

    def _decode(self, backup: TableBackup) -> Iterator[list[Record]]:
        if backup.key_id is not None and self.keyring is None:
            raise NoKeyFile.for_key(backup.key_id)
        keyring = None if backup.key_id is None else self.keyring
        rows = read_stream(self._location, backup.stream, backup.parts, keyring)
        try:
            while batch := _take_items(rows):
                yield batch
        except MissingFile as error:
            raise _build_incomplete(error) from None

    def _load_manifest(self, id: str, attempt: int) -> TableBackup | None:
        file = _name_file(id, attempt, MANIFEST)
        try:
            fields = check_fields(parse_json(self._location.read(file)), file, FORMAT)
            backup = TableBackup(**{**fields, "parts": [Part(*part) for part in fields["parts"]]})
        except MissingFile:
            return None
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise CorruptData(f"{file} is damaged: {error!r}; use another backup") from None
        if (backup.id, backup.attempt) != (id, attempt):
            raise CorruptData(f"{file} belongs to {backup.id}.{backup.attempt}; rename it")
        return backup

    def _list_files(self) -> list[re.Match[str]]:
        return _match_files(self._location.list_files())


def _match_files(files: Iterable[str]) -> list[re.Match[str]]:
    return [match for match in map(_FILE.fullmatch, files) if match]


def _find_attempts(files: list[re.Match[str]]) -> dict[str, int]:
    return dict(sorted((m["id"], int(m["attempt"])) for m in files if m["name"] == MANIFEST))


def _name_file(id: str, attempt: int, name: str) -> str:
    return f"{id}.{attempt}/{name}"


def _build_incomplete(error: MissingFile) -> CorruptData:
    return CorruptData(f"a part of the backup is missing: {error}")


def _write_items(writer: StreamWriter, records: list[Record]) -> int:
    size = 0
    for key, sort_key, value in records:
        encoded = encode_value(MSGPACK, value)
        writer.write(ItemKey(msgpack.packb((key, sort_key))), encoded)
        size += len(encoded)
    return size


def _take_items(rows: Iterator[Row]) -> list[Record]:
    records, size = [], 0
    for keys, value in rows:
        key, sort_key = msgpack.unpackb(keys)
        records.append(Record(key, sort_key, decode_value(MSGPACK, value)))
        if (size := size + len(value)) >= BATCH_BYTES:
            break
    return records
