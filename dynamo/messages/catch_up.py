"""How readers learn that a node is catching up (design/requests.md#catching-up).

CatchUpWatch ─▶ a CatchUpNotice after each change, until the link closes
"""

from typing import NamedTuple

from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import declare
from dynamo.messages.validation import are_all
from dynamo.model.types import TableId


class CatchUpWatch(NamedTuple):
    """Sent once per link, before the first read that a write can have bypassed. `id` is 0."""

    kind: int
    id: int


CATCH_UP_WATCH = declare(CatchUpWatch, 466, from_clients=True, permission=ANY_USER)


class CatchUpNotice(NamedTuple):
    """The tables in which the sender may lack writes. It precedes the responses it applies to."""

    kind: int
    id: int
    tables: tuple[TableId, ...]


CATCH_UP_NOTICE = declare(CatchUpNotice, 467, check=lambda raw: are_all(raw[2], int))
