"""An acceptor's votes in a range read, one per register.

Invariant: two votes are equal only if both acceptors durably accepted the same ballot last. Equal
votes from a majority are therefore a linearizable read, as in `ballot_round.ReadRound`.
"""

from collections.abc import Callable
from typing import Final

import mmh3

from dynamo.messages.query import NO_VOTE
from dynamo.model.types import ItemKey
from dynamo.ports import RecordStore
from dynamo.strong.formats import UNPACK_ERRORS, pack, unpack_value, unpack_vote
from dynamo.strong.register import NO_VALUE

_HASH_BYTES: Final = 16
_hash: Final = mmh3.mmh3_x64_128_digest


class PageVotes:
    """Encodes and decodes votes: a hash of the ballot and value, followed by the value."""

    def __init__(self, store: RecordStore, expiry_clock_ms: Callable[[], int]) -> None:
        self._store, self._expiry_clock_ms = store, expiry_clock_ms

    def encode(self, register_key: ItemKey, record: bytes) -> bytes:
        """Return the vote for a stored register; NO_VOTE if it is copied, unsynced or corrupt."""
        try:
            state = unpack_vote(record)
        except UNPACK_ERRORS:
            return NO_VOTE
        if not state.is_vote or not self._store.is_durable(register_key):
            return NO_VOTE
        # The hash comes first because `digest_of` compares only the start of each entry.
        digest: bytes = _hash(pack((state.accepted, state.value)))
        return digest + state.value

    def decode(self, vote: bytes) -> tuple[int, bytes | None, int] | None:
        """Return the version, value and expiry, or None if the item needs a read of its own.

        An expired value needs one: its removal must be decided before any reader sees it.
        """
        if vote == NO_VOTE:
            return None
        if len(vote) == _HASH_BYTES:  # the acceptor has only promised
            return NO_VALUE, None, 0
        try:
            stored = unpack_value(vote[_HASH_BYTES:])
        except UNPACK_ERRORS:
            return None
        payload, expires_ms = stored.payload, stored.expires_ms
        if payload is None:
            return NO_VALUE, None, expires_ms
        if expires_ms and self._expiry_clock_ms() >= expires_ms:
            return None
        return stored.changes, payload, expires_ms
