"""Decides which changes of a register a full disk admits (design/storage.md#full-disks).

Invariant: an admitted change stores no user value that the register did not already hold. A
transactional item is deleted in several writes of its envelope, which move its value or add a claim
or a proof of commit, so those are admitted too.

This module stays uncompiled, because msgspec reads its annotations.
"""

from typing import Final

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder

from dynamo.errors import Code, CorruptData, Failure
from dynamo.model.system_tables import ITEMS_PREFIX, SHARED_REGISTERS, find_shared_name
from dynamo.ports import DISK_FULL
from dynamo.strong.formats import UNPACK_ERRORS
from dynamo.strong.register import ANY_VERSION, NO_VALUE, RegisterChange, decode_register

NO_ROOM: Final = Failure(
    Code.OVERLOADED,
    f"the item's owners are rejecting writes: {DISK_FULL}; delete data or add disk space",
    retry_after_ms=100,
)


class _Intent(Struct, array_like=True):
    transaction: Raw
    started_ms: Raw
    primary: Raw
    nonce: Raw
    is_change: bool = False
    image: bytes | None = None


class _Entry(Struct, array_like=True):
    id: Raw
    log: Raw
    time_ms: Raw
    old: bytes | None
    new: bytes | None


class _Envelope(Struct, array_like=True):
    """The leading fields of `dynamo.transactions.storage.envelope.Envelope`."""

    nonce: bytes
    generation: int
    image: bytes | None = None
    long_key: bytes = b""
    rows: Raw = Raw()
    intent: _Intent | None = None
    marks: Raw = Raw()
    outbox: tuple[_Entry, ...] = ()


_decode_envelope: Final = Decoder(_Envelope).decode


def adds_data(table: str, before: bytes | None, after: bytes | None) -> bool:
    """Return whether replacing a register's payload stores a new user value."""
    if after is None or after == before or find_shared_name(table) in SHARED_REGISTERS:
        return False
    if not table.startswith(ITEMS_PREFIX):
        return True
    try:
        return not _list_images(after) <= _list_images(before)
    except UNPACK_ERRORS:
        return True


def surely_adds_data(table: str, held: bytes, change: RegisterChange) -> bool:
    """Return whether a change that applies would add data, going by the local register `held`."""
    if change.expected in (ANY_VERSION, NO_VALUE) or not table.startswith(ITEMS_PREFIX):
        return adds_data(table, None, change.payload)
    try:
        local = decode_register(held)
    except CorruptData:
        return False
    return local.version == change.expected and adds_data(table, local.payload, change.payload)


def fits_full_disk(table: str, held: bytes, value: bytes, *, uses_reserve: bool) -> bool:
    """Return whether an acceptor without room may replace the register `held` with `value`.

    In ordinary rounds it follows only deletions, which free space and which GC needs everywhere.
    """
    try:
        register = decode_register(value)
        if uses_reserve:
            return not adds_data(table, decode_register(held).payload, register.payload)
    except CorruptData:
        return False
    return register.payload is None and not any(register.steps or ()) and not register.removed


def _list_images(payload: bytes | None) -> set[bytes]:
    """Return the user values in an envelope."""
    if payload is None:
        return set()
    envelope = _decode_envelope(payload)
    images = [envelope.image, envelope.intent.image if envelope.intent else None]
    images += [image for entry in envelope.outbox for image in (entry.old, entry.new)]
    return {image for image in images if image}
