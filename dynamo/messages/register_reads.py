"""Messages for direct reads of strong items (dynamo.strong.direct_reads).

RegisterGets ─▶ RegisterVotes or ReplicaRefused      client to owner
"""

from typing import Any, Final, NamedTuple

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.permissions import READ_STORED_KEYS
from dynamo.messages.registry import declare
from dynamo.messages.strong import BallotFields
from dynamo.messages.validation import are_keys, check_register_votes
from dynamo.model.types import ItemKey

VALUES: Final = 0
VALUES_AGAIN: Final = 1
"""As VALUES, but another owner has counted the reads in its load report."""
BALLOTS: Final = 2


def _check_gets(raw: tuple[Any, ...]) -> bool:
    return VALUES <= raw[2] <= BALLOTS and 0 < len(raw[3]) <= ITEMS_AT_ONCE_MAX and are_keys(raw[3])


class RegisterGets(NamedTuple):
    """Request an owner's last accepted ballots of one table's items, with or without the values."""

    kind: int
    id: int
    wanted: int
    """VALUES, VALUES_AGAIN or BALLOTS."""
    keys: tuple[ItemKey, ...]
    epoch: int


REGISTER_GETS = declare(
    RegisterGets,
    395,
    check=_check_gets,
    from_clients=True,
    permission=READ_STORED_KEYS,
    epoch_check=True,
    takes_timeout=True,
)


class RegisterVotes(NamedTuple):
    """Results in request order: at least one, and as many as fit in a message.

    A ballot is None if the owner has no vote on the item. The last three fields are those of each
    `Register`, and empty if only ballots were requested.
    """

    kind: int
    id: int
    ballots: tuple[BallotFields | None, ...]
    changes: tuple[int, ...]
    payloads: tuple[bytes | None, ...]
    expiries: tuple[int, ...]
    """When each payload expires, in ms since 1970; 0 if it never does."""


REGISTER_VOTES = declare(RegisterVotes, 396, check=check_register_votes)
