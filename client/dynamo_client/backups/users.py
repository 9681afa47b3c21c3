"""Save and restore users, roles, access keys and rate limits.

Invariant: the secret of an access key leaves the nodes only for an encrypted copy.

See design/backups.md#users-and-access-keys.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.messages.security import (
    POLICY_EXPORT,
    POLICY_IMPORT,
    POLICY_RESPONSE,
    WHO_AM_I,
    PolicyResponse,
)
from dynamo.model.types import NodeId
from dynamo.security.access_keys import is_hashed
from dynamo.security.policy import ALL_TABLES, EMPTY_POLICY, Key, Policy
from dynamo.security.removals import merge_policies
from dynamo.toolkit.inputs.errors import warn
from dynamo.util.quantities import format_count
from dynamo_client.database import Database
from dynamo_client.security import TIMEOUT_MS


class RestoredUsers(NamedTuple):
    """What a restore has added to the cluster's policy."""

    users: int = 0
    roles: int = 0
    keys: int = 0
    limits: int = 0


async def export_users(
    db: Database, members: Iterable[str], name: str, is_encrypted: bool
) -> bytes | None:
    """Return the policy of these nodes, or None if it is empty. Raises DynamoError.

    If the caller may not read it, warn about the copy `name`.
    """
    if not (nodes := list_linked(db, map(NodeId, members))):
        return None
    caller = (await _ask(db, nodes[0], WHO_AM_I)).result
    everything = {"access": "admin", "table": ALL_TABLES, "prefix": b""}
    if caller["authorization"] != "disabled" and everything not in caller["grants"]:
        warn(name, "users, roles, access keys and limits are left out; they need admin on `*`")
        return None
    policy = await _merge_policies(db, nodes, is_encrypted)
    if not is_encrypted and policy.find(Key):
        warn(
            name,
            "an unencrypted copy has only hashes of the access keys, which the DynamoDB API cannot "
            "use after a restore; add --key-file",
        )
    return policy.encoded if policy.facts else None


async def restore_users(db: Database, saved: bytes | None, name: str) -> RestoredUsers:
    """Add a saved policy to the cluster's. Repeating it is safe. Raises DynamoError.

    What is left out becomes a warning about the copy `name`.
    """
    members = db.view().rings.members
    if saved is None:
        if await _lacks_users(db):
            warn(name, "it has no users or roles; create them with `dynamo user` and `dynamo role`")
        return RestoredUsers()
    importers = list_linked(db, members) or members
    result = (await _ask(db, importers[0], POLICY_IMPORT, saved)).result
    for sentence in result["skipped"]:
        warn(name, sentence)
    hashed = sum(is_hashed(key.secret) for key in Policy.decoded(saved).find(Key))
    if hashed and result["added"].get("Key"):
        count = format_count(hashed, "access key")
        warn(name, f"it has only the hash of {count}; create new keys for the DynamoDB API")
    users, roles, keys, *limits = (
        result["added"].get(kind, 0) for kind in ("User", "Role", "Key", "UserLimit", "TableLimit")
    )
    return RestoredUsers(users, roles, keys, sum(limits))


async def _merge_policies(db: Database, nodes: list[NodeId], with_secrets: bool) -> Policy:
    """Ask every node, because one that was cut off may have missed a revocation."""
    failures: list[tuple[str, str]] = []

    async def fetch(node: NodeId) -> Mapping[str, bytes] | None:
        try:
            return (await _ask(db, node, POLICY_EXPORT, with_secrets)).result
        except Unavailable as error:
            failures.append((node, str(error)))
            return None

    policies = [policy for policy in await asyncio.gather(*map(fetch, nodes)) if policy]
    if not policies:
        problem = "no node could supply the users and roles; try again"
        raise Failure(Code.NOT_SERVING, problem, causes=tuple(failures)).error()
    return merge_exports(policies)


def merge_exports(exports: Iterable[Mapping[str, bytes]]) -> Policy:
    """Return the policy on which the nodes that sent these responses will converge."""
    merged = EMPTY_POLICY
    for export in exports:
        policy = Policy.decoded(export["policy"])
        removals = Policy.decoded(export.get("removals", EMPTY_POLICY.encoded))
        policy = Policy(policy.version, {**policy.facts, **removals.facts})
        merged = merge_policies(merged, policy, "backup")
    return merged.without_removals


async def _lacks_users(db: Database) -> bool:
    """Return whether the cluster has authorization, but only the admins of cluster.yml."""
    members = db.view().rings.members
    if len(list_linked(db, members)) < len(members):
        return False
    is_enabled = (await db.security.whoami())["authorization"] != "disabled"
    return is_enabled and not (await db.security.describe())["users"]


def list_linked(db: Database, nodes: Iterable[NodeId]) -> list[NodeId]:
    """Return the nodes to which the client has a link, directly or through a relay."""
    router = db._require_router()
    peers = {node: router.links.relayed.get(node) or router.peer(node) for node in nodes}
    return [node for node, peer in peers.items() if peer and peer.link]


async def _ask(db: Database, node: NodeId, kind: int, *body: object) -> PolicyResponse:
    response: PolicyResponse = await db.ask(
        node, kind, POLICY_RESPONSE, *body, timeout_ms=TIMEOUT_MS
    )
    if response.verdict == "refused":
        raise InvalidRequest(response.text)
    if response.verdict != "done":
        raise Failure(Code.NOT_SERVING, response.text).error()
    return response
