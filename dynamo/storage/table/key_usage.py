"""The list of the encryption keys that a store's files may contain.

Invariant: a key is listed before anything is written with it, and unlisted only by the rename that
installs a rewritten table. The list is not encrypted, so a missing key is named before any read.

See design/storage.md#encryption-at-rest.
"""

from collections.abc import Callable
from typing import Any

import msgpack

from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring
from dynamo.storage.checksum import add_checksum, verify_checksum

KeyUsage = dict[int, bytes]
"""Key fingerprints by id. Empty for a store that was never encrypted."""

PLAINTEXT = 0
"""Listed in place of a key id while data from before the encryption remains."""

_NAME = "encryption keys"


def read_key_usage(
    get_meta: Callable[[str], bytes | memoryview | None], keyring: Keyring | None
) -> KeyUsage:
    """Return the keys in use. Raises KeyUnavailable if `keyring` lacks one, CorruptData."""
    stored = get_meta(_NAME)
    if stored is None:
        return {}
    usage: KeyUsage = dict(msgpack.unpackb(verify_checksum(_NAME.encode(), stored)))
    for key_id, fingerprint in usage.items():
        if key_id != PLAINTEXT:
            if keyring is None:
                raise NoKeyFile.for_key(key_id)
            keyring.require(key_id, fingerprint)
    return usage


def active_key(keyring: Keyring) -> KeyUsage:
    """Return the usage of a store that was written entirely with the active key."""
    return {keyring.active_id: keyring.keys[keyring.active_id].fingerprint}


def encode_key_usage(usage: KeyUsage) -> dict[str, bytes]:
    """Return the table metadata that stores `usage`."""
    return {_NAME: add_checksum(_NAME.encode(), msgpack.packb(sorted(usage.items())))}


def describe_key_usage(usage: KeyUsage) -> dict[str, Any]:
    """Return the `encryption` section of a node's status."""
    return {
        "active_key": max(usage),
        "keys_in_use": sorted(usage.keys() - {PLAINTEXT}),
        "plaintext": PLAINTEXT in usage,
    }
