"""How far a follower has been shown the versions of one strong item (decision 036).

Law: the numbers that are shown rise by one; where they would not, the cursor is too old.
"""

from typing import NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.strong import BallotFields
from dynamo.messages.versions import VersionsResponse

UNKNOWN: BallotFields = (0, 0, "")


class WatchPosition(NamedTuple):
    """The last version, and the ballot under which it was decided; by default none."""

    number: int = 0
    upto: BallotFields = UNKNOWN

    def covers(self, mark: BallotFields) -> bool:
        """Whether a member that marks the item so tells nothing new."""
        return UNKNOWN < mark <= self.upto

    def after(
        self, told: VersionsResponse
    ) -> "tuple[list[tuple[int, bytes | None]], WatchPosition] | Failure":
        """The versions that are new, and how far it is with them."""
        news = [(number, payload) for number, payload in told.versions if number > self.number]
        if self.number and news and news[0][0] > self.number + 1:
            return Failure(Code.CURSOR_TOO_OLD, "versions of an item are missing")
        return news, WatchPosition(news[-1][0] if news else self.number, told.upto)
