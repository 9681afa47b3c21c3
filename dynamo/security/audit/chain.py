"""The format of audit entries, and the verification of a log.

Invariant: each entry holds the SHA-256 of the previous one, so the hash of the last entry, the
*head*, commits to the whole log. A saved head reveals any change or removal up to it.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

ACTIONS: Final = "actions"
DENIALS: Final = "denials"
LOGS: Final = (ACTIONS, DENIALS)
"""Separate logs, so that a flood of denials cannot displace an admin action."""
MISMATCH: Final = "mismatch"
"""The result of an entry in which a node reports that a log lacks what a witness remembers."""


class AuditEntry(msgspec.Struct, frozen=True):
    """One event. It is stored and hashed as JSON."""

    number: int
    time_ms: int
    user: str
    """Empty if the caller was not authenticated."""
    address: str
    action: str
    result: str
    """`requested` and then a command's verdict; or `denied`, `would deny` or `mismatch`."""
    detail: str
    previous: str
    """The hash of the previous entry, in hex."""


class Head(NamedTuple):
    """The number and hash of an entry."""

    number: int = 0
    hash: bytes = b""


def encode_entry(entry: AuditEntry) -> bytes:
    """Return the bytes that are stored and hashed."""
    return msgspec.json.encode(entry)


def decode_entry(data: bytes) -> AuditEntry | None:
    """Return the entry, or None if it is missing or malformed."""
    try:
        return msgspec.json.decode(data, type=AuditEntry)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def hash_entry(data: bytes) -> bytes:
    """Return the hash of an encoded entry."""
    return sha256(data).digest()


def verify_log(entries: Mapping[int, bytes], head: Head, anchor: Head | None = None) -> list[str]:
    """Return the problems of a log, given its retained entries by number.

    `anchor` is a head from an earlier verification. It must still be in the log, and mismatches
    that were recorded up to it are not reported again.
    """
    problems: list[str] = []
    unreadable: list[int] = []
    expected = head.hash.hex() if head.number in entries else None
    for number in sorted(entries, reverse=True):
        entry = decode_entry(entries[number])
        if entry is None or entry.number != number:
            unreadable.append(number)
            expected = None
            continue
        if expected not in (None, hash_entry(entries[number]).hex()):
            problems.append(f"entry {number} does not have the hash that follows it")
        if entry.result == MISMATCH and (anchor is None or number > anchor.number):
            problems.append(f"entry {number} reports: {entry.detail}")
        expected = entry.previous if number - 1 in entries else None
    if unreadable:
        span = f"{unreadable[-1]} to {unreadable[0]}" if unreadable[1:] else unreadable[0]
        problems.append(f"missing or corrupt entries: {len(unreadable)} (number {span})")
    if anchor is not None and anchor.number > head.number:
        problems.append(f"truncated: it ends at {head.number}, before the anchor {anchor.number}")
    elif anchor is not None and anchor.number:
        if anchor.number not in entries:
            problems.append(f"the anchor {anchor.number} is no longer retained; use a later one")
        elif hash_entry(entries[anchor.number]) != anchor.hash:
            problems.append(f"rewritten: entry {anchor.number} differs from the anchor")
    return problems[::-1]
