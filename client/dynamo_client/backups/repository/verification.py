"""Read a backup's files back, and record any damage in the location for later commands."""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData
from dynamo.inputs.errors import warn
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import INDEX, RECORDS, ROOTS, USERS, Backup, name_mark
from dynamo_client.backups.repository.locations import MANIFEST
from dynamo_client.backups.repository.streams import DamagedPart, read_part

SAMPLE_BYTES, SAMPLES = 8 << 20, 23
"""A chain is divided into samples of at least about this size: at most one for each incremental
backup of a chain of the default length."""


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


def check_sample(catalog: Catalog, backup: Backup) -> None:
    """Check the checksums of some files of a chain: other ones each time that it has grown.

    Blocks. Raises DamagedPart, LocationError.
    """
    chain = catalog.chain(backup)
    parts = [part for each in reversed(chain) for part in each.list_parts().items()]
    samples = min(SAMPLES, 1 + sum(each.stored_bytes for each in chain) // SAMPLE_BYTES)
    with recording_damage(catalog, backup):
        for file, part in parts[len(chain) % samples :: samples]:
            read_part(catalog.location, file, part)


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

    It needs no key. A failure becomes a warning and one of the catalog's problems.
    """
    for each in reversed(catalog.chain(backup)):
        try:
            for file, part in each.list_parts().items():
                read_part(catalog.location, file, part)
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
