"""A consumer's position in the versions of one strong item (decision 036).

Invariant: delivered version numbers are consecutive. A gap means that the cursor is too old.
"""

from typing import NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.strong import BallotFields
from dynamo.messages.versions import VersionsResponse

UNKNOWN: BallotFields = (0, 0, "")


class WatchPosition(NamedTuple):
    """The last delivered version and the ballot under which it was decided."""

    number: int = 0
    upto: BallotFields = UNKNOWN

    def covers(self, mark: BallotFields) -> bool:
        """Return whether a notification with this mark was already delivered."""
        return UNKNOWN < mark <= self.upto

    def after(
        self, response: VersionsResponse
    ) -> "tuple[list[tuple[int, bytes | None]], WatchPosition] | Failure":
        """Return the undelivered versions and the position after them."""
        fresh = [(number, payload) for number, payload in response.versions if number > self.number]
        if self.number and fresh and fresh[0][0] > self.number + 1:
            return Failure(Code.CURSOR_TOO_OLD, "versions of an item are missing")
        return fresh, WatchPosition(fresh[-1][0] if fresh else self.number, response.upto)
