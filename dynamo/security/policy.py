"""The policy: a set of facts about users and roles, replicated as an observed-remove set.

Invariant (Bieniusa et al. 2012): each fact is added under a dot of its own, and the version vector
covers every dot ever seen. A fact that is covered but absent was removed, so no merge brings back a
revoked key or grant. `removals` deals with the additions that a removal has not seen.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final, TypeAlias

import msgspec

from dynamo.errors import InvalidRequest
from dynamo.messages.permissions import Access

ALL_TABLES: Final = "*"


class _Fact(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """Class names and field order are a wire and disk format."""


class User(_Fact, frozen=True):
    user: str


class Role(_Fact, frozen=True):
    role: str


class Membership(_Fact, frozen=True):
    user: str
    role: str


class Grant(_Fact, frozen=True):
    """Access to the items of a table whose partition key starts with `prefix`."""

    role: str
    access: Access
    table: str
    prefix: bytes


class Key(_Fact, frozen=True):
    """An access key. The secret itself is kept, because SigV4 signatures are made with it.

    A key from an unencrypted backup has only a hash, and cannot verify them.
    """

    user: str
    id: str
    secret: str
    created_ms: int

    def __repr__(self) -> str:
        return f"Key({self.user!r}, {self.id!r})"


class UserLimit(_Fact, frozen=True):
    user: str
    per_second: int


class TableLimit(_Fact, frozen=True):
    table: str
    per_second: int


class SharedTokens(_Fact, frozen=True):
    """Until then, a user who lost `tx-tokens` may retry a token from before."""

    user: str
    until_ms: int


class Removal(_Fact, frozen=True):
    """The tombstone of a fact, kept until every member has it."""

    digest: bytes


Fact: TypeAlias = (
    User | Role | Membership | Grant | Key | UserLimit | TableLimit | SharedTokens | Removal
)
Dot: TypeAlias = tuple[str, int]
Version: TypeAlias = Mapping[str, int]

_decode = msgspec.msgpack.Decoder(tuple[dict[str, int], list[tuple[Dot, Fact]]]).decode


class Policy:
    """An immutable policy. Two with the same version have the same facts."""

    def __init__(self, version: Version, facts: Mapping[Dot, Fact]) -> None:
        self.version, self.facts = version, facts

    def find[FactT: _Fact](self, fact_type: type[FactT]) -> list[FactT]:
        """Return the distinct facts of one type."""
        return [fact for fact in dict.fromkeys(self.facts.values()) if isinstance(fact, fact_type)]

    def __contains__(self, fact: Fact) -> bool:
        return fact in self.facts.values()

    def changed(self, actor: str, added: Iterable[Fact], removed: Iterable[Fact]) -> Policy:
        """Return the next version. `actor` must be unique to one run of one node."""
        gone, counter = set(removed), self.version.get(actor, 0) + 1
        facts = {dot: fact for dot, fact in self.facts.items() if fact not in gone}
        for fact in added:
            facts[actor, counter] = fact
            counter += 1
        return Policy({**self.version, actor: counter}, facts)

    def merged(self, other: Policy) -> Policy:
        """Return the policy with the additions and removals of both."""
        facts = {
            dot: fact
            for ours, theirs in ((self, other), (other, self))
            for dot, fact in ours.facts.items()
            if dot in theirs.facts or dot[1] > theirs.version.get(dot[0], 0)
        }
        version = {
            actor: max(self.version.get(actor, 0), other.version.get(actor, 0))
            for actor in (*self.version, *other.version)
        }
        return Policy(version, facts)

    @cached_property
    def without_removals(self) -> Policy:
        """The policy without its tombstones, for backups and clients."""
        facts = {dot: fact for dot, fact in self.facts.items() if not isinstance(fact, Removal)}
        return Policy(self.version, facts)

    @cached_property
    def encoded(self) -> bytes:
        """The wire and disk format."""
        facts = [(dot, self.facts[dot]) for dot in sorted(self.facts)]
        return msgspec.msgpack.encode((dict(sorted(self.version.items())), facts))

    @staticmethod
    def decoded(data: bytes) -> Policy:
        """Invert `encoded`. Raises InvalidRequest."""
        try:
            version, facts = _decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise InvalidRequest(f"malformed policy: {error}") from None
        return Policy(version, dict(facts))


EMPTY_POLICY: Final = Policy({}, {})


def includes(version: Version, other: Version) -> bool:
    """Return whether `version` reflects every change of `other`."""
    return all(version.get(actor, 0) >= counter for actor, counter in other.items())
