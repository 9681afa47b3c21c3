"""Backups of one transactional table, for a service that offers them to its users.

This is all that the DynamoDB gateway uses of the backup code.

See design/transactions.md#dynamodb-backups.
"""

from dynamo.encryption.errors import KeyUnavailable
from dynamo.encryption.key_file import load_keyring
from dynamo.model.system_tables import GATEWAY_JOBS
from dynamo_client.backups.continuous.archiver import Archiver
from dynamo_client.backups.continuous.stopping import stop_continuous
from dynamo_client.backups.keys import has_encrypting_node
from dynamo_client.backups.regions.residency import Residency
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import GATEWAY_RECOVERY
from dynamo_client.backups.repository.retention import Retention
from dynamo_client.backups.restoring.committed_items import Batches
from dynamo_client.backups.restoring.loader import discard_table, fill_table, write_items
from dynamo_client.backups.single_table.archive import FOLDER, TableArchive, TableBackup
from dynamo_client.backups.single_table.deletions import Deletions
from dynamo_client.backups.single_table.exact_time import find_complete_ms
from dynamo_client.backups.single_table.expiry import expire_archive
from dynamo_client.backups.single_table.history import list_periods, read_past_table
from dynamo_client.backups.single_table.ownership import describe_owner
from dynamo_client.backups.single_table.reader import read_table

__all__ = [
    "FOLDER",
    "GATEWAY_JOBS",
    "GATEWAY_RECOVERY",
    "Archiver",
    "Batches",
    "Deletions",
    "KeyUnavailable",
    "LocationError",
    "Residency",
    "Retention",
    "TableArchive",
    "TableBackup",
    "create_s3_client",
    "describe_owner",
    "discard_table",
    "expire_archive",
    "fill_table",
    "find_complete_ms",
    "find_s3_pause_s",
    "has_encrypting_node",
    "list_periods",
    "load_keyring",
    "read_past_table",
    "read_table",
    "stop_continuous",
    "write_items",
]


def create_s3_client() -> object:
    """Return a boto3 client with this process's AWS settings. Raises ImportError."""
    from dynamo_client.backups.repository.s3 import create_client

    return create_client()


def find_s3_pause_s(attempts: int) -> float | None:
    """Return the pause after this many broken downloads, or None to give up. Raises ImportError."""
    from dynamo_client.backups.repository.s3 import find_pause_s

    return find_pause_s(attempts)
