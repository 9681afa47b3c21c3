"""The backups in a location, and the chains that they form.

A full backup has no parent. A backup can be restored if it and all its ancestors are complete.

Invariant: whatever is wrong with a backup affects only that backup and those that build on it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo_client.backups.processes.pool import run_offline, split_partitions
from dynamo_client.backups.repository.chains import ALL_PARTITIONS, ChainReader
from dynamo_client.backups.repository.files import (
    LocationError,
    LocationOutage,
    MissingFile,
    StoredFile,
)
from dynamo_client.backups.repository.layout import (
    CHUNKS,
    INDEX,
    RECORDS,
    USERS,
    Backup,
    Claim,
    decode_backup,
    find_chunk_id,
    find_id,
    name_mark,
    parse_claim,
    parse_number,
    sort_for_deletion,
)
from dynamo_client.backups.repository.locations import MANIFEST, Location
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.repository.suggestions import suggest_location


class Catalog:
    """A location's content at one moment. Every method blocks and may raise LocationError."""

    def __init__(
        self,
        location: Location,
        known: Mapping[str, Backup] | None = None,
        only: Sequence[str] | None = None,
    ) -> None:
        """`known` has manifests that need not be read again. `only` lists just those backups."""
        self.location = location
        self.files: dict[str, dict[str, StoredFile]] = {}
        """Each backup's files, oldest backup first, including unfinished ones."""
        listings = [location.list_files()] if only is None else map(location.list_folder, only)
        found = {file: entry for each in listings for file, entry in each.items() if find_id(file)}
        for file in sorted(found, key=lambda file: (parse_number(file), file)):
            self.files.setdefault(file.partition("/")[0], {})[file] = found[file]
        self.claims: dict[str, Claim] = {}
        self.backups: dict[str, Backup] = {}
        """The backups with a readable manifest, oldest first."""
        self.problems: dict[str, str] = {}
        """Why a finished backup cannot be relied on."""
        self.damaged: set[str] = set()
        """Those of `problems` with missing or wrong content. The others are only unreadable."""
        self._incomplete: set[str] = set()
        """Those of `problems` that are not worth an attempt to read."""
        for id, files in self.files.items():
            claims = [claim for claim in map(parse_claim, files) if claim]
            if len(claims) == 1:  # With more, a writer that lost the id failed to withdraw.
                self.claims[id] = claims[0]
            if f"{id}/{MANIFEST}" in files:
                self._load(id, (known or {}).get(id))

    def reload(self) -> Catalog:
        """Return the location's present content."""
        return Catalog(self.location, self.backups)

    def is_finished(self, id: str) -> bool:
        """Return whether a backup has a manifest, readable or not."""
        return id in self.backups or id in self.problems

    def intact(self, ids: Sequence[str] | None = None) -> list[Backup]:
        """Return the backups without a known problem, oldest first; with `ids`, only of those."""
        return [
            self.backups[id]
            for id in (self.backups if ids is None else ids)
            if id in self.backups and id not in self.problems
        ]

    def find(self, name: str, ids: Sequence[str]) -> str:
        """Return the one of `ids` that has this id or number. Raises InvalidRequest."""
        found = [id for id in ids if name == id or name.zfill(6) == id.partition("-")[0]]
        found = [*filter(self.is_finished, found)] or found
        if not found:
            raise InvalidRequest(
                f"{self.location.name} has no backup {name!r}; see `dynamo backup list`"
            )
        if len(found) > 1:
            raise InvalidRequest(f"several backups have that number; use {' or '.join(found)}")
        return found[0]

    def select(self, name: str | None, ids: Sequence[str]) -> Backup:
        """Return one of `ids` by id or number, or the newest. Raises InvalidRequest, CorruptData.

        It never falls back to an older backup, which would lose writes without a word.
        """
        finished = [*filter(self.is_finished, ids)]
        if not finished:
            place = self.location.name
            remedy = suggest_location(place) or "check the path"
            raise InvalidRequest(f"{place} is not a snapshot and has no backups; {remedy}")
        id = finished[-1] if name is None else self.find(name, finished)
        if id in self._incomplete:
            other = "".join(f", such as {each.id}" for each in self.intact(ids)[-1:])
            raise (CorruptData if id in self.damaged else LocationError)(
                f"backup {id} is unusable: {self.problems[id]}; choose one with --backup{other}"
            )
        return self.backups[id]

    def find_parent(self, id: str) -> str | None:
        """Return what a backup builds on, going by its manifest or else its claim."""
        record = self.backups.get(id) or self.claims.get(id)
        return None if record is None else record.parent

    def chain(self, backup: Backup) -> list[Backup]:
        """Return an intact backup and its ancestors, newest first."""
        chain = [backup]
        while (parent := chain[-1].parent) is not None:
            chain.append(self.backups[parent])
        return chain

    def read(
        self,
        backup: Backup,
        stream: str,
        keyring: Keyring | None,
        partitions: range = ALL_PARTITIONS,
    ) -> Iterator[Row]:
        """Return a backup's stream in key order. Raises KeyUnavailable, CorruptData."""
        return self._open(backup, stream, keyring).read(partitions)

    def split(
        self, backup: Backup, stream: str, keyring: Keyring | None, processes: int
    ) -> list[Callable[[], Iterator[Row]]]:
        """Return picklable readers of consecutive parts of a stream. Raises KeyUnavailable."""
        read = self._open(backup, stream, keyring).read
        if processes == 1:
            return [read]
        ranges = split_partitions(backup.snapshot.partitions, processes)
        return [partial(read, partitions) for partitions in ranges]

    def verify(
        self, backup: Backup, stream: str, keyring: Keyring | None, processes: int = 1
    ) -> None:
        """Read all of a stream. Raises KeyUnavailable, CorruptData."""
        readers = self.split(backup, stream, keyring, processes)
        count = sum(run_offline(_count_rows, readers, processes))
        if stream in (RECORDS, INDEX) and count != backup.snapshot.items:
            raise CorruptData(
                f"backup {backup.id} has {count:,} of {backup.snapshot.items:,} items; "
                "use another backup"
            )

    def add_problem(self, id: str, problem: str, *, is_damage: bool) -> None:
        """Stop relying on a backup and those that build on it, in this catalog only."""
        self._set_problem(id, problem, is_damage=is_damage, is_incomplete=False)
        for backup in self.intact():
            self._inherit_problem(backup)

    def delete(self, id: str) -> None:
        """Delete a backup's files; an interruption leaves an unfinished backup."""
        files = sort_for_deletion([*self.files.get(id, ())])
        while files and f"/{MANIFEST}" in files[0]:
            self.location.delete(files.pop(0))
        for chunk in filter(find_chunk_id, self.location.list_folder(f"{CHUNKS}/{id}")):
            self.location.delete(chunk)
        for file in files:
            self.location.delete(file)

    def _open(self, backup: Backup, stream: str, keyring: Keyring | None) -> ChainReader:
        chain = [backup] if stream == USERS else self.chain(backup)
        return ChainReader(self.location, chain, stream, keyring)

    def _load(self, id: str, backup: Backup | None) -> None:
        try:
            backup = backup or decode_backup(id, self.location.read(f"{id}/{MANIFEST}"))
        except MissingFile:  # It is being deleted.
            return
        except LocationOutage:
            raise
        except (CorruptData, InvalidRequest, LocationError) as error:
            is_damage = not isinstance(error, LocationError)
            self._set_problem(id, str(error), is_damage=is_damage, is_incomplete=True)
            return
        self._inherit_problem(backup)
        files = self.files[id]
        if name_mark(f"{id}/{MANIFEST}") in files:
            problem = "it has failed a verification"
            self._set_problem(id, problem, is_damage=True, is_incomplete=False)
        for file, part in backup.list_parts().items():
            if file not in files or files[file].size != part.size:
                problem = f"{file} is missing or truncated"
                self._set_problem(id, problem, is_damage=True, is_incomplete=True)
            elif name_mark(file) in files:
                problem = f"{file} has failed a verification"
                self._set_problem(id, problem, is_damage=True, is_incomplete=False)
            elif files[file].is_archived and id not in self.problems:
                self._set_problem(id, f"{file} is archived", is_damage=False, is_incomplete=False)
        self.backups[id] = backup

    def _inherit_problem(self, backup: Backup) -> None:
        parent = backup.parent
        if parent is None or (parent in self.backups and parent not in self.problems):
            return
        is_missing = not self.is_finished(parent)
        is_damage = is_missing or parent in self.damaged
        self._set_problem(
            backup.id,
            f"it needs {parent}, which is {'missing or damaged' if is_damage else 'unreadable'}",
            is_damage=is_damage,
            is_incomplete=is_missing or parent in self._incomplete,
        )

    def _set_problem(self, id: str, problem: str, *, is_damage: bool, is_incomplete: bool) -> None:
        self.problems[id] = problem
        if is_damage:
            self.damaged.add(id)
        if is_incomplete:
            self._incomplete.add(id)


def _count_rows(read: Callable[[], Iterator[Row]]) -> int:
    return sum(1 for _ in read())
