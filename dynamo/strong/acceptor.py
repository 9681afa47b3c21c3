"""One owner's memory of one register: CASPaxos (Rystsov 2018), after Lamport's synod.

    Prepare(b) ──▶ promise: nothing below b any more; here is what I accepted last
    Accept(b, value, next) ──▶ accepted, and promised to the same proposer's next ballot at once

Law:      once a majority of the owners has accepted a value under one ballot, every value accepted
          under a higher one was made from it.

The second message carries the first of the next round, so that who proposed last needs only one
round trip for the next change. A ballot begins with the epoch of the ring: votes of different
epochs never meet, and what was promised in one binds nobody in the next.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgpack

from dynamo.errors import CorruptData
from dynamo.messages.strong import is_ballot
from dynamo.strong.register import decode_register, encode_register


class Ballot(NamedTuple):
    """An attempt's number. No two attempts have the same: a proposer is one start of one node, and
    counts up over all of its items."""

    epoch: int
    counter: int
    proposer: str


NO_BALLOT = Ballot(0, 0, "")
"""Below every other."""


class Acceptor(NamedTuple):
    """What an owner must never forget of a register; durable before an answer that shows it."""

    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    value: bytes = b""
    is_vote: bool = True
    """Whether this owner accepted it. Who copied it knows only that it was proposed."""

    def promise(self, ballot: Ballot) -> "Acceptor | None":
        """The state after a promise; None if a higher ballot was promised."""
        return None if ballot < self.promised else self._replace(promised=ballot)

    def accept(self, ballot: Ballot, value: bytes, next_counter: int) -> "Acceptor | None":
        """The state after taking a value, which promises its proposer's next ballot as well; None
        if a higher ballot was promised."""
        if ballot < self.promised:
            return None
        return Acceptor(Ballot(ballot.epoch, next_counter, ballot.proposer), ballot, value)

    def copied(self, other: "Acceptor") -> "Acceptor":
        """The state after another owner's was copied, before this one's vote counts alone: the
        newer value, and no promise is taken back. It is no vote: others may have promised since
        to refuse it, and then what comes next is not made from it."""
        if other.accepted <= self.accepted:
            return self
        promised, is_first = max(self.promised, other.accepted), other.accepted == FIRST_BALLOT
        return Acceptor(promised, other.accepted, other.value, is_first)

    def encoded(self) -> bytes:
        """For the store and for who copies it."""
        packed: bytes = msgpack.packb(self)
        return packed

    @staticmethod
    def decoded(data: bytes) -> "Acceptor":
        """The inverse, also of what was kept before copies were told apart. Raises CorruptData."""
        try:
            promised, accepted, value, *voted = msgpack.unpackb(data, use_list=False)
            if is_ballot(promised) and is_ballot(accepted) and type(value) is bytes:
                return Acceptor(Ballot(*promised), Ballot(*accepted), value, *map(bool, voted))
        except (ValueError, TypeError, msgpack.UnpackException):
            pass
        raise CorruptData("these bytes are nothing that an owner accepted")


FIRST_BALLOT = Ballot(0, 1, "")
"""Of what a new cluster is given to begin with: below all that is ever proposed there, which is
made from it. So it is as good as voted for, whoever copies it."""


def as_first(copies: Iterable[bytes]) -> bytes:
    """What owners hold of one register, for those of a new cluster, which have promised nothing:
    the newest value that any of them accepted. Raises CorruptData."""
    newest = max(map(Acceptor.decoded, copies), key=lambda held: held.accepted)
    value = encode_register(decode_register(newest.value, NO_BALLOT))  # without what led to it
    return Acceptor(FIRST_BALLOT, FIRST_BALLOT, value).encoded()


UNTOUCHED = Acceptor()
