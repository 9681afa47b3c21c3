"""Makes the removal of a fact win over concurrent additions of it.

Invariant: each user, role, membership, grant and key in a policy was added by a node that knew of
all that policy's removals of it. A policy includes whatever its facts' authors had seen. So if its
version does not cover a `Removal`, none of its facts was added after that removal.

A merge deletes such facts by an ordinary change of the observed-remove set. Convergence therefore
depends neither on the order of merges nor on when tombstones are collected.

See design/security.md#the-policy.
"""

from collections.abc import Iterable
from hashlib import blake2b

import msgspec

from dynamo.security.policy import Fact, Key, Policy, Removal, Role, TableLimit, User, UserLimit


def plan_removals(added: Iterable[Fact], removed: Iterable[Fact]) -> list[Removal]:
    """Return the tombstones for a change. A fact that it adds again gets none."""
    kept = {*map(_build_removal, added)}
    return [each for each in dict.fromkeys(map(_build_removal, removed)) if each not in kept]


def find_overridden(ours: Policy, theirs: Policy) -> set[Fact]:
    """Return our facts that match a removal which only `theirs` has seen."""
    unseen = {
        fact
        for (actor, counter), fact in theirs.facts.items()
        if isinstance(fact, Removal) and counter > ours.version.get(actor, 0)
    }
    if not unseen:
        return set()
    return {fact for fact in ours.facts.values() if not unseen.isdisjoint(_list_removals(fact))}


def merge_policies(ours: Policy, theirs: Policy, actor: str) -> Policy:
    """Merge two policies, and delete as `actor` the additions that missed a removal.

    `actor` must be unique to one run of one node.
    """
    merged = ours.merged(theirs)
    lost = {
        dot
        for one, other in ((ours, theirs), (theirs, ours))
        if (overridden := find_overridden(one, other))
        for dot, fact in one.facts.items()
        if fact in overridden and dot in merged.facts
    }
    if not lost:
        return merged
    kept = {dot: fact for dot, fact in merged.facts.items() if dot not in lost}
    # If each side has replaced the other's rate, both rates stay: neither side lifted the limit.
    contested = _list_limited(ours.facts.values()) & _list_limited(theirs.facts.values())
    contested -= _list_limited(kept.values())
    kept |= {dot: fact for dot, fact in merged.facts.items() if _list_limited([fact]) & contested}
    return Policy(merged.version, kept).changed(actor, (), ())


def _build_removal(fact: Fact) -> Removal:
    """A key is identified by its id, because its creation time differs between attempts."""
    identity = msgspec.msgpack.encode(fact.id if isinstance(fact, Key) else fact)
    return Removal(blake2b(identity, digest_size=16).digest())


def _list_removals(fact: Fact) -> list[Removal]:
    """Return the tombstones that override a fact: its own, its user's and its role's."""
    subjects = [fact]
    if user := getattr(fact, "user", None):
        subjects.append(User(user))
    if role := getattr(fact, "role", None):
        subjects.append(Role(role))
    return [*map(_build_removal, subjects)]


def _list_limited(facts: Iterable[Fact]) -> set[tuple[str, str]]:
    return {
        ("user", fact.user) if isinstance(fact, UserLimit) else ("table", fact.table)
        for fact in facts
        if isinstance(fact, UserLimit | TableLimit)
    }
