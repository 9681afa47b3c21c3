"""The backups in a location, and the chains that they form.

    000007-20300131T120000Z/records.N       the records that differ from the parent backup
                           /index.N         the same keys with a hash of each record
                           /backup.json     the manifest, written last and deleted first

A full backup has no parent. A backup can be restored if it and all its ancestors are complete.
"""

import re
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime

from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.inputs.json_files import parse_json
from dynamo_client.backups.manifest import Manifest, check_fields, encode_fields
from dynamo_client.backups.repository.locations import Location
from dynamo_client.backups.repository.streams import Part, Row, overlay, part_file, read_stream

FORMAT = 1
MANIFEST, RECORDS, INDEX = "backup.json", "records", "index"

_FILE = re.compile(
    r"(?P<id>(?P<number>[0-9]{6,})-[0-9]{8}T[0-9]{6}Z)/\.?(backup\.json|(records|index)\.[0-9]+)"
    r"(\.[0-9a-f]{8})?"
)
"""A repository's own files, temporary ones included. No other file is ever deleted."""


@dataclass(frozen=True)
class Backup:
    """A backup's manifest. The field names are the keys of backup.json."""

    id: str
    parent: str | None
    key: str | None
    """The encryption key as `ID:FINGERPRINT`, or None."""
    snapshot: Manifest
    """Describes the state that the backup restores to, including what its ancestors hold."""
    changes: int
    """The number of records written or removed since the parent."""
    parts: dict[str, list[Part]]
    format: int = FORMAT

    @property
    def stored_bytes(self) -> int:
        """The size of this backup's own parts."""
        return sum(part.size for parts in self.parts.values() for part in parts)

    @property
    def taken(self) -> datetime:
        """The time at which the backup's snapshot began."""
        return datetime.fromisoformat(self.snapshot.taken)

    def encode(self) -> bytes:
        """Return the content of backup.json."""
        return encode_fields(asdict(self))


def describe_key(keyring: Keyring | None) -> str | None:
    """Return the `Backup.key` of a new backup."""
    if keyring is None:
        return None
    return f"{keyring.active_id}:{keyring.keys[keyring.active_id].fingerprint.hex()}"


class Catalog:
    """A location's content at one moment. Every method blocks and may raise LocationError."""

    def __init__(self, location: Location) -> None:
        self.location = location
        self.files: dict[str, dict[str, int]] = {}
        """The sizes of each backup's files, oldest backup first, including unfinished ones."""
        matches = [(_FILE.fullmatch(file), size) for file, size in location.list_sizes().items()]
        for match, size in sorted(
            [(match, size) for match, size in matches if match],
            key=lambda pair: (int(pair[0]["number"]), pair[0][0]),
        ):
            self.files.setdefault(match["id"], {})[match[0]] = size
        self.backups: dict[str, Backup] = {}
        """The backups with a readable manifest, oldest first."""
        self.problems: dict[str, str] = {}
        """Why a finished backup cannot be restored."""
        for id, files in self.files.items():
            if f"{id}/{MANIFEST}" in files:
                try:
                    self._add(self._read_manifest(id))
                except CorruptData as error:
                    self.problems[id] = str(error)

    def next_id(self) -> str:
        """Return a new id. Its number orders it after all others, whatever the clock says."""
        number = max((int(id.partition("-")[0]) for id in self.files), default=0) + 1
        return f"{number:06}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"

    def intact(self, cluster: str | None = None) -> list[Backup]:
        """Return the backups that can be restored, oldest first."""
        return [
            backup
            for id, backup in self.backups.items()
            if id not in self.problems and cluster in (None, backup.snapshot.cluster)
        ]

    def select(self, name: str | None = None) -> Backup:
        """Return a backup by id or number, or the newest. Raises InvalidRequest, CorruptData."""
        ids = [id for id in self.files if id in self.backups or id in self.problems]
        if not ids:
            raise InvalidRequest(
                f"{self.location.name} is not a snapshot and has no backups; check the path"
            )
        if name is not None:
            ids = [id for id in ids if name == id or name.zfill(6) == id.partition("-")[0]]
        if not ids:
            raise InvalidRequest(
                f"{self.location.name} has no backup {name!r}; see `dynamo backup list`"
            )
        if problem := self.problems.get(ids[-1]):
            raise CorruptData(f"backup {ids[-1]} is unusable: {problem}; choose one with --backup")
        return self.backups[ids[-1]]

    def chain(self, backup: Backup) -> list[Backup]:
        """Return an intact backup and its ancestors, newest first."""
        chain = [backup]
        while (parent := chain[-1].parent) is not None:
            chain.append(self.backups[parent])
        return chain

    def read(self, backup: Backup, stream: str, keyring: Keyring | None) -> Iterator[Row]:
        """Return a backup's complete RECORDS or INDEX. Raises KeyUnavailable, CorruptData."""
        if backup.key is None:
            keyring = None
        else:
            key_id, _, fingerprint = backup.key.partition(":")
            if keyring is None:
                raise NoKeyFile.for_key(int(key_id))
            keyring.require(int(key_id), bytes.fromhex(fingerprint))
        return overlay(
            read_stream(self.location, f"{each.id}/{stream}", each.parts[stream], keyring)
            for each in self.chain(backup)
        )

    def verify(self, backup: Backup, stream: str, keyring: Keyring | None) -> None:
        """Read all of a stream. Raises KeyUnavailable, CorruptData."""
        count = sum(1 for _ in self.read(backup, stream, keyring))
        if count != backup.snapshot.items:
            raise CorruptData(
                f"backup {backup.id} has {count:,} of {backup.snapshot.items:,} items; "
                "use another backup"
            )

    def delete(self, id: str) -> None:
        """Delete a backup's files; an interruption leaves an unfinished backup."""
        for file in sorted(self.files.get(id, ()), key=lambda file: file != f"{id}/{MANIFEST}"):
            self.location.delete(file)

    def _read_manifest(self, id: str) -> Backup:
        file = f"{id}/{MANIFEST}"
        content = self.location.read(file)
        try:
            fields = check_fields(parse_json(content), file, FORMAT)
            fields["snapshot"] = Manifest(**fields["snapshot"])
            fields["parts"] = {
                stream: [Part(*part) for part in fields["parts"][stream]]
                for stream in (RECORDS, INDEX)
            }
            backup = Backup(**fields)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise CorruptData(f"{file} is damaged: {error!r}; use another backup") from None
        if backup.id != id:
            raise CorruptData(f"{file} belongs to {backup.id}; give its directory that name")
        return backup

    def _add(self, backup: Backup) -> None:
        parent, files = backup.parent, self.files[backup.id]
        if parent is not None and (parent not in self.backups or parent in self.problems):
            self.problems[backup.id] = f"it needs {parent}, which is missing or damaged"
        for stream, parts in backup.parts.items():
            for number, part in enumerate(parts):
                if files.get(file := part_file(f"{backup.id}/{stream}", number)) != part.size:
                    self.problems[backup.id] = f"{file} is missing or truncated"
        self.backups[backup.id] = backup
