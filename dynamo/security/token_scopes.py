"""Which namespace a user's transaction tokens are in, and the change between them.

Users who can write `tx-tokens` may commit with an engine of their own, so they share a namespace.
So do callers without a user. Every other user has a private one, in every mode, because nodes
change their mode at different times. Until authorization is required, a first attempt may have had
no user, so the shared namespace is searched too.

Invariant: a policy that takes `tx-tokens` from a user also says until when that user's tokens are
looked up in the shared namespace too.

See design/transactions.md#token-namespaces.
"""

from hashlib import blake2b
from math import inf
from typing import Final

from dynamo.messages.permissions import Access
from dynamo.model.system_tables import TOKENS
from dynamo.ports import RecordStore
from dynamo.security.policy import ALL_TABLES, Grant, Membership, Policy, SharedTokens, User

HANDOVER_MS: Final = 900_000
"""A token's ten minutes, and a margin for open requests and for nodes that learn of it late."""
META_NAME: Final = "token sharing"
_OPEN: Final = b"open"


def update_sharing_end_ms(store: RecordStore, wall_ms: int, *, is_enforcing: bool) -> float:
    """Return until when callers without a user may store shared tokens. Call it at start.

    After authorization becomes required, that lasts while other nodes may still run without it.
    """
    saved = store.get_meta(META_NAME)
    if not is_enforcing:
        if saved != _OPEN:
            store.put_meta(META_NAME, _OPEN)
        return inf
    if saved == _OPEN:
        saved = b"%d" % (wall_ms + HANDOVER_MS)
        store.put_meta(META_NAME, saved)
    return int(saved or 0)


def make_private(token: bytes, user: str) -> bytes:
    """Return a token's digest in a user's namespace.

    The last byte stays, because it selects the register in which both forms are committed.
    """
    return blake2b(token + user.encode(), digest_size=len(token) - 1).digest() + token[-1:]


def plan_handovers(
    before: Policy, after: Policy, wall_ms: int
) -> tuple[list[SharedTokens], list[SharedTokens]]:
    """Return the facts to add to `after`, and those to remove from it."""
    users = (_list_sharers(before) - _list_sharers(after)) & {
        fact.user for fact in after.find(User)
    }
    ended = [fact for fact in after.find(SharedTokens) if fact.until_ms <= wall_ms]
    return [SharedTokens(user, wall_ms + HANDOVER_MS) for user in sorted(users)], ended


def remove_handovers(policy: Policy) -> Policy:
    """Return the policy for a backup, which a cluster of any release may import."""
    facts = {dot: fact for dot, fact in policy.facts.items() if not isinstance(fact, SharedTokens)}
    return Policy(policy.version, facts)


def _list_sharers(policy: Policy) -> set[str]:
    roles = {
        grant.role
        for grant in policy.find(Grant)
        if grant.table in (TOKENS, ALL_TABLES) and grant.access >= Access.WRITE and not grant.prefix
    }
    return {fact.user for fact in policy.find(Membership) if fact.role in roles}
