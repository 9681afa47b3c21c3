"""The acceptor state of one register in CASPaxos (Rystsov 2018).

Invariant: once a majority has accepted a value under one ballot, every value accepted under a
higher ballot derives from it.

An accept also promises the proposer's next ballot, so a stable proposer needs one round trip per
change. Ballots are ordered by ring epoch first: votes of different epochs never combine, and a
promise does not block the next epoch.
"""

from collections.abc import Iterable
from typing import NamedTuple

from mmh3 import mmh3_x64_128_uintdigest
from msgspec.structs import astuple

from dynamo.errors import CorruptData
from dynamo.strong.formats import UNPACK_ERRORS, pack, unpack_acceptor
from dynamo.strong.formats import Ballot as Ballot
from dynamo.strong.register import decode_register, encode_register
from dynamo.util.tuples import new_tuple

NO_BALLOT = Ballot(0, 0, "")


def hash_ballot(key: bytes, accepted: tuple[object, ...]) -> int:
    """Return the Merkle hash of a register that has accepted this ballot; 0 for NO_BALLOT."""
    return 0 if accepted == NO_BALLOT else mmh3_x64_128_uintdigest(key + pack(accepted), 0) >> 66


class Acceptor(NamedTuple):
    """Acceptor state. It must be durable before a response that reflects it is sent."""

    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    value: bytes = b""
    is_vote: bool = True
    """False if the value was copied from another owner, which shows only that it was proposed."""

    def promise(self, ballot: Ballot) -> Acceptor | None:
        """Return the state after a promise, or None if a higher ballot was promised."""
        if ballot < self.promised:
            return None
        return new_tuple(Acceptor, (ballot, self.accepted, self.value, self.is_vote))

    def accept(self, ballot: Ballot, value: bytes, next_counter: int) -> Acceptor | None:
        """Accept a value and promise the next ballot; None if a higher one was promised."""
        if ballot < self.promised:
            return None
        promised = new_tuple(Ballot, (ballot.epoch, next_counter, ballot.proposer))
        return new_tuple(Acceptor, (promised, ballot, value, True))

    def copied(self, other: Acceptor) -> Acceptor:
        """Merge another owner's state during a partition copy, never lowering the promise.

        The copy is not a vote: a majority may have promised since to reject that value.
        """
        if other.accepted <= self.accepted:
            return self
        promised, is_first = max(self.promised, other.accepted), other.accepted == FIRST_BALLOT
        return Acceptor(promised, other.accepted, other.value, is_first)

    def encoded(self) -> bytes:
        # The store keeps the result, and the encoder leaves up to half as much again allocated.
        return memoryview(pack(self)).tobytes()

    @staticmethod
    def decoded(data: bytes) -> Acceptor:
        """Decode a state, including the older format without `is_vote`. Raises CorruptData."""
        try:
            return new_tuple(Acceptor, astuple(unpack_acceptor(data)))
        except UNPACK_ERRORS:
            raise CorruptData("malformed acceptor state") from None


FIRST_BALLOT = Ballot(0, 1, "")
"""The ballot of restored values. All later values derive from them, so copies count as votes."""


def build_restored_state(copies: Iterable[bytes], *, keeps_ballot: bool = False) -> bytes:
    """Return a new cluster's state, with the newest value among `copies`. Raises CorruptData.

    `keeps_ballot` saves that value's ballot as the promise, which `copied` does not take over.
    """
    newest = max(map(Acceptor.decoded, copies), key=lambda held: held.accepted)
    value = encode_register(decode_register(newest.value, NO_BALLOT))  # drops earlier versions
    return Acceptor(
        newest.accepted if keeps_ballot else FIRST_BALLOT, FIRST_BALLOT, value
    ).encoded()


INITIAL_ACCEPTOR = Acceptor()
