"""The on-disk format of a snapshot.

    DIR/records          alternating keys and records as msgpack `bin`, in key order
    DIR/manifest.json    metadata, the SHA-256 of `records`, and its own checksum
    DIR/users.json       users, roles, access keys and limits, if any

The directory is named DIR.partial until it is complete. Both checksums are verified before use. In
format 3 `records` is a series of `bin` blocks: each is a run of keys and records, encrypted with
its number as associated data. Format 2, which is only read, has each record encrypted and its key
in plain text as associated data.
"""

import json
import re
import shutil
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from hashlib import file_digest, sha256
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO

import msgpack

from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring, read_key_id
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.model.types import ItemKey
from dynamo.toolkit.inputs.json_files import check_json_size, read_json
from dynamo.toolkit.process.files import (
    PRIVATE_DIRECTORY,
    create_private_file,
    open_large_file,
    open_private,
    sync_file,
    sync_path,
)
from dynamo_client.backups.regions.scope import Scope

FORMAT, PLAIN_KEYS_FORMAT, ENCRYPTED_FORMAT = 1, 2, 3
RECORDS, MANIFEST, USERS = "records", "manifest.json", "users.json"
BUFFER_BYTES_MAX = 64 << 20
"""An upper bound on the size of one record."""
BLOCK_BYTES = 256 << 10
"""Keys and records that are encrypted together."""
SOURCE_CHARS = 48
"""How much of its backup's checksum a restore point has in its own."""
VERSION_FLOOR = "version_floor"
"""The key, in a saved strong table, of the highest version among its collected items."""


@dataclass(frozen=True)
class Manifest:
    """A snapshot's metadata. The field names are the keys of manifest.json."""

    taken: str
    """The time of the snapshot by the client's clock (ISO 8601)."""
    cluster: str
    """The source cluster's fingerprint."""
    partitions: int
    tables: list[dict[str, Any]]
    writers: dict[str, str]
    """Each node's actor id. The cluster that restores the snapshot must have different ones."""
    lacking: dict[str, str]
    """The nodes whose data could not be read completely, with the reasons."""
    items: int = 0
    bytes: int = 0
    sha256: str = ""
    format: int = field(default=FORMAT)
    regions: Scope | None = None
    """What the snapshot lacks of a cluster with regions."""

    def as_fields(self) -> dict[str, Any]:
        """Return the content of manifest.json."""
        return {name: value for name, value in asdict(self).items() if value is not None}


class RecordWriter:
    """Appends records to a new snapshot and checksums them."""

    def __init__(self, file: BinaryIO, keyring: Keyring | None) -> None:
        self._file, self._hash, self._keyring = file, sha256(), keyring
        self._pack = msgpack.Packer(autoreset=True).pack
        self._block = bytearray()
        self._blocks = self.items = self.bytes = 0

    def write(self, key: ItemKey, record: bytes) -> None:
        self._block += self._pack(key) + self._pack(record)
        self.items += 1
        if len(self._block) >= BLOCK_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the buffered records."""
        data, self._block = bytes(self._block), bytearray()
        if data and self._keyring is not None:
            data = self._pack(self._keyring.encrypt(data, self._blocks.to_bytes(8)))
            self._blocks += 1
        self._hash.update(data)
        self._file.write(data)
        self.bytes += len(data)

    def complete_manifest(self, manifest: Manifest) -> Manifest:
        """Return the manifest with the totals and checksum of the records written."""
        return replace(
            manifest,
            items=self.items,
            bytes=self.bytes,
            sha256=self._hash.hexdigest(),
            format=FORMAT if self._keyring is None else ENCRYPTED_FORMAT,
        )


@contextmanager
def new_snapshot(
    name: str, manifest: Manifest, keyring: Keyring | None = None, users: bytes | None = None
) -> Iterator[RecordWriter]:
    """Create a snapshot atomically; `manifest` is written on exit and may change until then.

    Raises InvalidRequest if the directory exists or cannot be written.
    """
    directory, partial = Path(name), Path(f"{name}.partial")
    if directory.exists():
        raise InvalidRequest(f"{name} exists already; choose a new directory")
    try:
        shutil.rmtree(partial, ignore_errors=True)  # left by an interrupted run
        partial.mkdir(PRIVATE_DIRECTORY, parents=True)
        try:
            with open_large_file(partial / RECORDS) as file:
                records = RecordWriter(file, keyring)
                yield records
                records.flush()
                sync_file(file)
            manifest = records.complete_manifest(manifest)
            if users is not None:
                create_private_file(partial / USERS, _encode_users(users, manifest, keyring))
            with open(partial / MANIFEST, "wb", opener=open_private) as file:
                file.write(encode_fields(manifest.as_fields()))
                sync_file(file)
            sync_path(partial)
            partial.rename(directory)
            sync_path(directory.parent)
        except BaseException:
            shutil.rmtree(partial, ignore_errors=True)
            raise
    except OSError as error:
        raise InvalidRequest(f"{name} cannot be written: {error.strerror or error}") from None


def read_manifest(name: str) -> Manifest:
    """Read a manifest. Raises InvalidRequest if it is missing, CorruptData if it is damaged."""
    file = Path(name) / MANIFEST
    try:
        return Manifest(**check_fields(read_json(file), str(file), ENCRYPTED_FORMAT))
    except OSError as error:
        raise InvalidRequest(
            f"{name} is not a snapshot: {file}: {error.strerror}; use a `dynamo snapshot` directory"
        ) from None
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CorruptData(f"{file} is damaged: {error!r}; use another snapshot") from None


def verify(name: str, manifest: Manifest) -> None:
    """Raise CorruptData unless the records match the manifest's checksum."""
    file = Path(name) / RECORDS
    try:
        with file.open("rb") as records:
            found = file_digest(records, "sha256").hexdigest()
    except OSError as error:
        raise CorruptData(
            f"{file} cannot be read: {error.strerror}; check the path and permissions"
        ) from None
    if found != manifest.sha256:
        size = file.stat().st_size
        raise CorruptData(
            f"{file} is damaged: checksum mismatch ({size:,} of {manifest.bytes:,} bytes); "
            "use another copy"
        )


def read_plain_records(
    name: str, manifest: Manifest, keyring: Keyring | None
) -> Iterator[tuple[ItemKey, bytes]]:
    """Yield a verified snapshot's records in key order, decrypted. Raises KeyUnavailable."""
    with (Path(name) / RECORDS).open("rb") as file:
        if manifest.format == FORMAT:
            yield from _unpack_records(file)
        elif manifest.format == PLAIN_KEYS_FORMAT:
            for key, record in _unpack_records(file):
                yield key, _decrypt(keyring, record, key)
        else:
            blocks = msgpack.Unpacker(file, max_buffer_size=BUFFER_BYTES_MAX)
            for number, block in enumerate(blocks):
                yield from _unpack_records(BytesIO(_decrypt(keyring, block, number.to_bytes(8))))


def _unpack_records(file: BinaryIO) -> Iterator[tuple[ItemKey, bytes]]:
    parts = iter(msgpack.Unpacker(file, max_buffer_size=BUFFER_BYTES_MAX))
    return zip(parts, parts, strict=True)


def _decrypt(keyring: Keyring | None, ciphertext: bytes, associated: bytes) -> bytes:
    if keyring is None:
        raise NoKeyFile.for_key(read_key_id(ciphertext))
    return keyring.decrypt(ciphertext, associated)


def read_users(name: str, manifest: Manifest, keyring: Keyring | None) -> bytes | None:
    """Return a snapshot's encoded policy, if it has one. Raises CorruptData, KeyUnavailable."""
    file = Path(name) / USERS
    try:
        fields = check_fields(read_json(file), str(file), FORMAT)
        users, snapshot = b64decode(fields["policy"]), fields["snapshot"]
    except FileNotFoundError:
        return None
    except (AttributeError, KeyError, OSError, TypeError, ValueError) as error:
        raise CorruptData(f"{file} is unusable: {error!r}; use another copy") from None
    if snapshot != manifest.sha256:
        raise CorruptData(f"{file} belongs to another snapshot; remove or replace it")
    return users if manifest.format == FORMAT else _decrypt(keyring, users, snapshot.encode())


def _encode_users(users: bytes, manifest: Manifest, keyring: Keyring | None) -> bytes:
    if keyring is not None:
        users = keyring.encrypt(users, manifest.sha256.encode())
    policy = b64encode(users).decode()
    return encode_fields({"format": FORMAT, "snapshot": manifest.sha256, "policy": policy})


def check_fields(fields: dict[str, Any], file: str, newest_format: int) -> dict[str, Any]:
    """Verify and remove the checksum of `encode_fields`. Raises CorruptData, InvalidRequest."""
    if fields.pop("check") != _checksum(fields):
        raise CorruptData(f"{file} is damaged: checksum mismatch; use another copy")
    if fields["format"] > newest_format:
        raise InvalidRequest(f"{file} has format {fields['format']}; use a newer `dynamo`")
    return fields


def encode_fields(fields: dict[str, Any]) -> bytes:
    """Return a manifest's fields as JSON, with a checksum. Raises InvalidRequest."""
    text = json.dumps({**fields, "check": _checksum(fields)}, indent=2, ensure_ascii=False)
    try:
        check_json_size(content := text.encode())
    except ValueError as error:
        problem = f"the manifest could not be read again: {error}"
        raise InvalidRequest(f"{problem}; back up fewer tables at once") from None
    return content


def _checksum(fields: dict[str, Any]) -> str:
    return sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()


def build_point_checksum(backup_checksum: str, time_ms: int) -> str:
    """Return what identifies a restore point, in place of a snapshot's checksum."""
    return f"{backup_checksum[:SOURCE_CHARS]}{time_ms:016x}"


def describe_resume(checksum: str) -> str:
    """Return how to resume a restore. Of a relative `--at`, the user does not know the time."""
    if not re.fullmatch("0{5}[0-9a-f]{11}", checksum[SOURCE_CHARS:]):
        return "restore that one again"
    time = datetime.fromtimestamp(int(checksum[SOURCE_CHARS:], 16) / 1000, UTC)
    return f"resume it with --at {time.isoformat(timespec='milliseconds')}"
