"""A *span*: the nodes' logs from one backup on, with the points to which they can be restored.

    BACKUP/log.json                  the summary, replaced after the chunks that it lists
    BACKUP/damaged.log.json          the last time that a failed verification could reach
    continuous/BACKUP/RUN.NUMBER     a chunk: SHA-256 · zlib(msgpack entries), encrypted with a key

The chunks form one sequence of entries: [Schema] Rows... Point [Schema] Rows... Point. Invariant:
the backup, merged with all rows before a point, is the state at that point.

Each archiver that continues a span adds a *run* under a random name, so that no chunk is ever
overwritten. A chunk's file name is its associated data. Every function blocks.
"""

from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Annotated, Any

import msgspec
from msgspec import Struct, field

from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring, read_key_id
from dynamo.errors import CorruptData, DynamoError
from dynamo.toolkit.inputs.compression import inflate
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo_client.backups.regions.scope import Reason, Scope
from dynamo_client.backups.repository.files import (
    FILE_BYTES_MAX,
    FILE_ROWS_MAX,
    LocationOutage,
    MissingFile,
)
from dynamo_client.backups.repository.layout import CHUNKS, SUMMARY, find_chunk_id, name_mark
from dynamo_client.backups.repository.locations import MANIFEST, Location
from dynamo_client.backups.snapshots.manifest import check_fields, encode_fields

FORMAT = 1
_DIGEST_BYTES = 32
_SAMPLE_BYTES = 32 << 10
_BOUNDED = msgspec.Meta(max_length=FILE_ROWS_MAX)


class Schema(Struct, array_like=True, frozen=True, tag=0):
    """The tables, as in a manifest, and the encoded users. They apply until the next `Schema`."""

    tables: list[dict[str, Any]]
    users: bytes | None


class Rows(Struct, array_like=True, frozen=True, tag=1):
    """Keys and records as a node stored them, including hints and registers."""

    rows: Annotated[list[tuple[bytes, bytes]], _BOUNDED]


class Point(Struct, array_like=True, frozen=True, tag=2):
    """A restore point. No row before it was written after `time_ms`."""

    time_ms: int
    incomplete: list[str]
    """The tables that may lack acknowledged writes."""
    scope: Scope | None
    started_ms: int = 0
    """It has every write that was acknowledged before this time; 0 in release 0.3.0."""
    exposed: list[str] = field(default_factory=list)
    """The other tables that may lack sloppy writes, if only missing nodes acknowledged them."""


Entry = Schema | Rows | Point


class Stream(Struct, frozen=True):
    """How far one node's log is archived."""

    name: str
    position: int
    region: str
    is_lost: bool = False
    """Whether a part is missing for good. The node then counts for no point of the span."""
    lease: str = ""
    """The lease under which the node offered `position`. Empty before protocol 14."""


class Stretch(Struct):
    """Consecutive points with the same tables. `added` and `removed` refer to the one before."""

    first_ms: int
    last_ms: int
    added: list[str]
    removed: list[str]
    incomplete: list[str]


class Summary(Struct):
    """The content of log.json."""

    epoch: int
    """A base epoch that had begun before the backup did."""
    window: tuple[int, int]
    is_encrypted: bool
    streams: dict[str, Stream]
    actors: set[str] = field(default_factory=set)
    runs: list[tuple[str, int]] = field(default_factory=list)
    """Names, with their numbers of chunks."""
    bytes: int = 0
    stretches: list[Stretch] = field(default_factory=list)
    copies: dict[str, int] = field(default_factory=dict)
    """By table id, the lowest W since the last point with every log."""
    omitted: set[int] = field(default_factory=set)
    """The tables of which the backup or the log lacks a part."""
    whole_ms: dict[str, int] = field(default_factory=dict)
    """By table id and region, when enough of the region's logs were last archived."""
    skipped: dict[str, Reason] | None = None
    """The tables that the last point leaves out. Release 0.3.0 does not say."""
    boots: dict[str, int] = field(default_factory=dict)
    """By actor id, the start of the process that was last seen writing the log."""
    places: dict[str, str] = field(default_factory=dict)
    """By actor id, where its store then lay. A node may have moved since the backup."""
    judged_epoch: int = 0
    """The epoch of the last point."""
    unknown_owners: set[int] = field(default_factory=set)
    """The tables whose unarchived writes may have had other owners than in that epoch."""
    format: int = FORMAT


class DamagedLog(CorruptData):
    """A span's summary or one of its chunks is damaged or missing."""


def encode_summary(summary: Summary) -> bytes:
    return encode_fields(msgspec.to_builtins(summary, order="deterministic"))


def read_summary(location: Location, id: str) -> Summary:
    """Raises DamagedLog, LocationError, or InvalidRequest for a newer format."""
    file = f"{id}/{SUMMARY}"
    try:
        fields = check_fields(parse_json(location.read(file)), file, FORMAT)
        return msgspec.convert(fields, Summary)
    except AttributeError, CorruptData, KeyError, TypeError, ValueError, msgspec.MsgspecError:
        raise DamagedLog(f"{file} in {location.name} is damaged; use another copy") from None


def find_summary(location: Location, id: str) -> Summary | None:
    """Return None if the summary is damaged or unreadable. Raises LocationOutage."""
    try:
        return read_summary(location, id)
    except LocationOutage:
        raise
    except DynamoError:
        return None


def read_damage_ms(location: Location, id: str) -> int:
    """Return the last time before a span's recorded damage. Raises LocationError."""
    with suppress(ValueError):
        return int(location.read(name_mark(f"{id}/{SUMMARY}")))
    return 0


def name_chunk(id: str, run: str, number: int) -> str:
    return f"{CHUNKS}/{id}/{run}.{number:08}"


def find_missing_chunk(location: Location, id: str, summary: Summary) -> str | None:
    """Return the first listed chunk that is absent or in cold storage. Raises LocationError."""
    found = location.list_folder(f"{CHUNKS}/{id}")
    files = (name_chunk(id, run, number) for run, count in summary.runs for number in range(count))
    return next((file for file in files if file not in found or found[file].is_archived), None)


def check_summary_not_lost(location: Location, id: str) -> None:
    """Raise DamagedLog if a backup has chunks but no summary. Raises LocationError.

    The summary is written before the first chunk, and deleted after the manifest.
    """
    if any(map(find_chunk_id, location.list_folder(f"{CHUNKS}/{id}"))):
        files = location.list_folder(id)
        if f"{id}/{MANIFEST}" in files and f"{id}/{SUMMARY}" not in files:
            raise DamagedLog(f"{id}/{SUMMARY} in {location.name} is missing; use another copy")


def encode_chunk(file: str, entries: list[Entry], keyring: Keyring | None) -> bytes:
    body = _compress(msgspec.msgpack.encode(entries))
    if keyring is not None:
        body = keyring.encrypt(body, file.encode())
    return _digest(file, body) + body


def read_entries(
    location: Location, id: str, summary: Summary, keyring: Keyring | None
) -> Iterator[Entry]:
    """Yield a span's entries in order. Raises DamagedLog, KeyUnavailable, LocationError."""
    for run, count in summary.runs:
        for number in range(count):
            file = name_chunk(id, run, number)
            body = _read_chunk(location, file)
            if summary.is_encrypted:
                if keyring is None:
                    raise NoKeyFile.for_key(read_key_id(body))
                body = keyring.decrypt(body, file.encode())
            try:
                yield from map(_decode_entry, _split_entries(inflate(body, FILE_BYTES_MAX)))
            except (ValueError, msgspec.DecodeError) as error:
                raise DamagedLog(f"{file} in {location.name} cannot be decoded: {error}") from None


def _read_chunk(location: Location, file: str) -> bytes:
    for _ in range(2):  # The first copy may have been damaged in transit.
        try:
            content = location.read(file)
        except MissingFile:
            raise DamagedLog(f"{file} in {location.name} is missing") from None
        if content[:_DIGEST_BYTES] == _digest(file, body := content[_DIGEST_BYTES:]):
            return body
    raise DamagedLog(f"{file} in {location.name} is damaged: checksum mismatch")


def _digest(file: str, body: bytes) -> bytes:
    digest = sha256(file.encode())
    digest.update(body)
    return digest.digest()


def _compress(data: bytes) -> bytes:
    """Deflate is the archiver's main cost, and is slowest on data that does not shrink."""
    try:
        from zlib_ng.zlib_ng import compress
    except ImportError:
        from zlib import compress
    sample = data[len(data) // 2 : len(data) // 2 + _SAMPLE_BYTES]
    return compress(data, 1 if len(compress(sample, 1)) < 0.8 * len(sample) else 0)


_split_entries = msgspec.msgpack.Decoder(Annotated[list[msgspec.Raw], _BOUNDED]).decode
_decode_entry = msgspec.msgpack.Decoder(Entry).decode
