"""The requests with which a client begins, follows and ends a restore.

See design/backups.md#restores-close-their-tables.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.membership.topology import Topology
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import RestoreCommand
from dynamo.messages.membership import TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE
from dynamo.model.restores import Restores
from dynamo.model.types import NodeId
from dynamo_client._requests.admin import send_command
from dynamo_client.database import Database
from dynamo_client.transfer.progress import TRANSFER_TIMEOUT_MS

REQUEST_TIMEOUT_MS = 10_000.0
"""How long a node may take to make a batch durable, or to decide an epoch."""
RETRY_PAUSE_MS = 100


async def request(db: Database, node: NodeId, kind: int, response_kind: int, *body: Any) -> Any:
    """Send a request, retrying across a node restart. Raises DynamoError."""
    deadline_s = _start_deadline_s()
    while True:
        try:
            return await db.ask(node, kind, response_kind, *body, timeout_ms=REQUEST_TIMEOUT_MS)
        except Unavailable as error:
            failure = error.failure
            if failure.code == Code.WRONG_RING or _has_passed(deadline_s):
                failure = failure._replace(message=f"{node}: {failure.message}; restore again")
                raise failure.error() from None
            await asyncio.sleep(max(failure.retry_after_ms, RETRY_PAUSE_MS) / 1000)


async def fetch_topology(db: Database) -> Topology:
    """Return the newest epoch that a reachable member has. Raises Unavailable."""

    async def fetch(node: NodeId) -> Topology | Unavailable:
        try:
            response = await db.ask(node, TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE)
        except Unavailable as error:
            return error
        return Topology.decoded(response.topology)

    answers = await asyncio.gather(*map(fetch, db.view().rings.members))
    topologies = [answer for answer in answers if isinstance(answer, Topology)]
    if not topologies:
        assert isinstance(answers[0], Unavailable), "a ring has a member"
        raise answers[0]
    newest = max(topologies, key=lambda topology: topology.epoch)
    await db._require_router().learn(newest.epoch)
    return newest


async def wait_for_members(db: Database) -> Topology:
    """Wait until all members and this client have one epoch, without a change in progress.

    Raises Unavailable.
    """
    deadline_s = _start_deadline_s()
    while True:
        members = db.view().rings.members
        responses = [await request(db, n, TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE) for n in members]
        topologies = [Topology.decoded(response.topology) for response in responses]
        newest = max(topologies, key=lambda topology: topology.epoch)
        await db._require_router().learn(newest.epoch)
        epochs = {db.ring().epoch, *(topology.epoch for topology in topologies)}
        is_agreed = len(epochs) == 1 and set(members) == set(newest.members)
        if is_agreed and not newest.is_joint:
            return newest
        if _has_passed(deadline_s):
            problem = f"the members have not finished changing ({newest.change}); restore again"
            raise Failure(Code.NOT_SERVING, problem).error()
        await asyncio.sleep(RETRY_PAUSE_MS / 1000 / 4)


async def decide(
    db: Database,
    command: RestoreCommand,
    is_done: Callable[[Restores], bool],
    epoch: int = 0,
) -> None:
    """Have the cluster decide a restore command, as the successor of `epoch` or else the latest.

    `is_done` recognizes the effect of an attempt whose verdict was lost. Raises InvalidRequest if
    the command is refused, and Unavailable, with the code WRONG_RING if `epoch` has passed.
    """
    router, deadline_s = db._require_router(), _start_deadline_s()
    action, fields = encode_command(command)
    latest = router.view.ring.epoch
    while True:
        try:
            response = await send_command(
                router, action, fields, epoch or latest, REQUEST_TIMEOUT_MS
            )
            verdict, text = response.verdict, response.text
        except Unavailable as error:
            verdict, text = "open", str(error)
        if verdict == "won":
            return
        topology = await _wait_for_topology(db, deadline_s)
        latest = topology.epoch
        if is_done(topology.schema.restores):
            return
        if verdict == "refused" and response.epoch >= topology.epoch:
            raise InvalidRequest(text)
        if epoch not in (0, topology.epoch):
            raise Failure(Code.WRONG_RING, "the ring or tables have changed; restore again").error()
        if _has_passed(deadline_s):
            raise Failure(Code.NOT_SERVING, f"`{action}` was not decided: {text}").error()
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)


async def _wait_for_topology(db: Database, deadline_s: float) -> Topology:
    """Like `fetch_topology`, but outlast a restart of all members."""
    while True:
        try:
            return await fetch_topology(db)
        except Unavailable:
            if _has_passed(deadline_s):
                raise
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)


def _start_deadline_s() -> float:
    return asyncio.get_running_loop().time() + TRANSFER_TIMEOUT_MS / 1000


def _has_passed(deadline_s: float) -> bool:
    return asyncio.get_running_loop().time() >= deadline_s
