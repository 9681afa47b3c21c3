"""Read a backup's files back, and record any damage in the location for later commands.

Before it builds on a chain, a backup makes three checks of the earlier backups, its *ancestors*:

- All files of the ancestors must exist with the right sizes, and none may have failed a
  verification.
- If the times or the ETag of an ancestor's file have changed since the previous backup, the file
  may have been altered. The new backup then verifies all checksums of that ancestor.
- The new backup verifies a sample of the remaining checksums, and each backup chooses a different
  sample. The sample covers all of a chain of up to 8 MiB. In a larger chain, each checksum is
  verified at least once in 21 backups.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from hashlib import blake2b

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData
from dynamo.toolkit.inputs.errors import warn
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError, LocationOutage, StoredFile
from dynamo_client.backups.repository.layout import (
    INDEX,
    RECORDS,
    ROOTS,
    USERS,
    Backup,
    ChainCheck,
    name_mark,
)
from dynamo_client.backups.repository.locations import MANIFEST
from dynamo_client.backups.repository.streams import DamagedPart, read_part

SAMPLE_BYTES, PERIODS = 8 << 20, (1, 3, 7, 21)
"""A chain is read in the fewest samples of about this size. Each period divides the last, so that
many consecutive backups read every file even while the chain grows."""


def verify_backup(
    catalog: Catalog, backup: Backup, keyring: Keyring | None, processes: int = 1
) -> None:
    """Decode every file of a backup and its ancestors. Blocks. Raises DynamoError.

    Success clears earlier findings, so a file can be repaired from a copy.
    """
    chain = catalog.chain(backup)
    with recording_damage(catalog, backup):
        for stream in (RECORDS, INDEX, ROOTS):
            catalog.verify(backup, stream, keyring, processes if stream == RECORDS else 1)
        for each in chain:
            catalog.verify(each, USERS, keyring)
    for each in chain:
        checked = [*each.list_parts(), f"{backup.id}/{MANIFEST}"]
        for mark in catalog.files[each.id].keys() & map(name_mark, checked):
            try:
                catalog.location.delete(mark)
            except LocationError as error:
                warn(catalog.location.name, f"{each.id} stays listed as damaged: {error}")


def check_chain(catalog: Catalog, backup: Backup) -> ChainCheck:
    """Check the checksums of a chain's backups whose files were modified, and a sample of the rest.

    Blocks. Raises DamagedPart, LocationError.
    """
    chain = catalog.chain(backup)
    stamps = {each.id: digest_stamps(each, catalog.files[each.id]) for each in chain}
    unmodified = {id for id, stamp in stamps.items() & backup.check.stamps.items() if stamp}
    listed_bytes, read_bytes = sum(each.stored_bytes for each in chain), 0
    period = next((each for each in PERIODS if listed_bytes <= each * SAMPLE_BYTES), PERIODS[-1])
    parts = ((each.id, *part) for each in reversed(chain) for part in each.list_parts().items())
    with recording_damage(catalog, backup):
        for number, (id, file, part) in enumerate(parts, 1):
            if id not in unmodified or number % period == len(chain) % period:
                read_bytes += len(read_part(catalog.location, file, part))
    return ChainCheck(listed_bytes, read_bytes, stamps)


def digest_stamps(backup: Backup, files: Mapping[str, StoredFile]) -> str:
    """Return what changes when one of a backup's parts is modified; empty if that is unknown."""
    stamps = [files[file].stamp if file in files else "" for file in sorted(backup.list_parts())]
    return blake2b("\n".join(stamps).encode(), digest_size=8).hexdigest() if all(stamps) else ""


@contextmanager
def recording_damage(catalog: Catalog, backup: Backup) -> Iterator[None]:
    """Record the CorruptData that reading a backup raises, and raise it."""
    try:
        yield
    except CorruptData as error:
        file = error.file if isinstance(error, DamagedPart) else f"{backup.id}/{MANIFEST}"
        _record_damage(catalog, file, error)
        raise


def check_files(catalog: Catalog, backup: Backup, *, records_damage: bool = True) -> bool:
    """Return whether all files of a backup and its ancestors have their checksums. Blocks.

    It needs no key. Raises LocationOutage; any other failure becomes a warning and one of the
    catalog's problems.
    """
    for each in reversed(catalog.chain(backup)):
        try:
            for file, part in each.list_parts().items():
                read_part(catalog.location, file, part)
        except LocationOutage:
            raise
        except (DamagedPart, LocationError) as error:
            warn(catalog.location.name, f"backup {backup.id} is unusable: {error}")
            catalog.add_problem(each.id, str(error), is_damage=isinstance(error, DamagedPart))
            if records_damage and isinstance(error, DamagedPart):
                _record_damage(catalog, error.file, error)
            return False
    return True


def _record_damage(catalog: Catalog, file: str, damage: CorruptData) -> None:
    try:
        catalog.location.write(name_mark(file), f"{damage}\n".encode())
    except LocationError as error:
        warn(catalog.location.name, f"`dynamo backup list` will not show the damage: {error}")
