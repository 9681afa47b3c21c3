"""A stored login. Invariant: no merge undoes its revocation, an extension or a field's update.

    merge(a, b) = revoked if either is, the later expiry, the later value of each field

A user's *generation* is the time at which all their logins were last ended. A login is valid only
if it has at least that generation.
"""

from collections.abc import Mapping
from functools import reduce
from typing import Any, NamedTuple

from dynamo.errors import CannotDecode
from dynamo_client.codecs import MSGPACK

FORMAT = 1

type Fields = Mapping[str, tuple[int, Any]]
"""The time and the value of each field's latest update."""


class LoginRecord(NamedTuple):
    """It is stored under a hash of its token, which it does not contain."""

    user_id: str
    created_ms: int
    ttl_ms: int
    expires_ms: int
    revoked: bool = False
    generation: int = 0
    fields: Fields = frozendict()

    def merge(self, other: LoginRecord) -> LoginRecord:
        fields = {**self.fields, **other.fields}
        for name in self.fields.keys() & other.fields.keys():
            fields[name] = max(self.fields[name], other.fields[name], key=_rank_update)
        return LoginRecord(
            max(self.user_id, other.user_id),
            min(self.created_ms, other.created_ms),
            max(self.ttl_ms, other.ttl_ms),
            max(self.expires_ms, other.expires_ms),
            self.revoked or other.revoked,
            max(self.generation, other.generation),
            fields,
        )

    def revoke(self) -> LoginRecord:
        return self._replace(revoked=True)

    def apply_generation(self, generation: int) -> LoginRecord:
        """Treat the login as revoked if it predates its user's current generation."""
        return self if self.generation >= generation else self.revoke()

    def is_active(self, now_ms: int) -> bool:
        return not self.revoked and now_ms < self.expires_ms

    def with_fields(self, values: Mapping[str, Any], now_ms: int) -> LoginRecord:
        """Return the login with values that beat all of its own."""
        stamp_ms = max([now_ms, *(updated_ms + 1 for updated_ms, _ in self.fields.values())])
        updates = {name: (stamp_ms, value) for name, value in values.items()}
        return self._replace(fields={**self.fields, **updates})


def encode_login(record: LoginRecord) -> list[Any]:
    return [FORMAT, *record] if record.fields else [FORMAT, *record[:-1]]


def decode_login(value: Any) -> LoginRecord:
    """Raises CannotDecode."""
    try:
        format, user_id, created_ms, ttl_ms, expires_ms, is_revoked, *later = value
        numbers = (int(created_ms), int(ttl_ms), int(expires_ms))
        generation = int(later[0]) if later else 0
        updates = later[1].items() if len(later) > 1 else ()
        fields = {name: (int(updated_ms), each) for name, (updated_ms, each) in updates}
    except (TypeError, ValueError, AttributeError) as error:
        raise CannotDecode(
            f"cannot decode the stored login: {error}; check what else writes to its table"
        ) from error
    if format != FORMAT:
        raise CannotDecode(f"unsupported login format {format!r}; upgrade this program")
    return LoginRecord(str(user_id), *numbers, bool(is_revoked), generation, fields)


def merge_logins(values: list[Any]) -> list[Any]:
    """Merge the stored siblings of a login. Raises CannotDecode."""
    return encode_login(reduce(LoginRecord.merge, map(decode_login, values)))


def _rank_update(update: tuple[int, Any]) -> tuple[int, bytes]:
    return update[0], MSGPACK.encode(update[1])
