"""A change stream's position in the versions of one strong item.

Invariant: delivered version numbers are consecutive, except after a deletion, when the item may
have been collected (design/strong-tables.md#collecting-deleted-items). Any other gap is reported as
CURSOR_TOO_OLD.

See design/strong-tables.md#every-version-of-a-strong-item.
"""

from typing import NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.strong import BallotFields
from dynamo.messages.versions import VersionsResponse

UNKNOWN: BallotFields = (0, 0, "")


class WatchPosition(NamedTuple):
    """The last delivered version and the ballot that decided it; by default, none."""

    number: int = 0
    upto: BallotFields = UNKNOWN
    is_deleted: bool = False

    def covers(self, mark: BallotFields) -> bool:
        """Return whether everything up to the ballot `mark` has been delivered."""
        return UNKNOWN < mark <= self.upto

    def after(
        self, response: VersionsResponse
    ) -> tuple[list[tuple[int, bytes | None]], WatchPosition] | Failure:
        """Return the undelivered versions in a response and the position after them."""
        unseen = [
            (number, payload) for number, payload in response.versions if number > self.number
        ]
        if self.number and not self.is_deleted and unseen and unseen[0][0] > self.number + 1:
            reason = f"version {self.number + 1} of an item is no longer retained"
            return Failure(Code.CURSOR_TOO_OLD, f"{reason}; start a new watch and reread the table")
        if not unseen:
            return unseen, self._replace(upto=response.upto)
        number, payload = unseen[-1]
        return unseen, WatchPosition(number, response.upto, payload is None)
