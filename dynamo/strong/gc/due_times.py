"""Finds a register's stage in the due index."""

from dynamo.due.index import DELETED_REGISTER, EXPIRING_REGISTER, MARKED_REGISTER, Due
from dynamo.errors import CorruptData
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.formats import UNPACK_ERRORS, unpack_value
from dynamo.strong.register import decode_register


def find_register_due(value: bytes) -> Due | None:
    """Return the stage of an acceptor's value, or None if it is permanent or corrupt."""
    try:
        if value and (stored := unpack_value(value)).payload is not None:
            return (EXPIRING_REGISTER, stored.expires_ms) if stored.expires_ms else None
        register = decode_register(value)
    except (CorruptData, *UNPACK_ERRORS):
        return None
    if register.steps and any(register.steps):
        # It keeps earlier payloads until the next round, which must not wait for all owners.
        return EXPIRING_REGISTER, register.newest_stamp >> LOGICAL_BITS
    stage = MARKED_REGISTER if register.expires_ms else DELETED_REGISTER
    return stage, max(register.expires_ms, register.newest_stamp >> LOGICAL_BITS)


def find_previous_due(value: bytes, due: Due) -> Due | None:
    """Like `find_register_due`, for a value that one with `due` replaces.

    A tombstone is costly to decode, and is rarely in the stage of an expiring value. None is always
    safe, since it only adds an entry.
    """
    if due[0] != EXPIRING_REGISTER:
        return find_register_due(value)
    try:
        stored = unpack_value(value)
    except UNPACK_ERRORS:
        return None
    is_expiring = stored.payload is not None and stored.expires_ms
    return (EXPIRING_REGISTER, stored.expires_ms) if is_expiring else None


def find_acceptor_due(data: bytes | None) -> Due | None:
    """The same for an acceptor's stored state."""
    try:
        return None if data is None else find_register_due(Acceptor.decoded(data).value)
    except CorruptData:
        return None
