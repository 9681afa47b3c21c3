"""Fetch the initial cluster view from the first seed that responds."""

import asyncio
from contextlib import suppress
from math import inf

from dynamo.errors import (
    DynamoError,
    IncompatiblePeer,
    ProtocolViolation,
    TlsFailed,
    Unauthenticated,
    WrongCluster,
)
from dynamo.wire import reason_of
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.clock import ClusterClock
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import REFRESH_TIMEOUT_MS, Router, fetch_view
from dynamo_client._cluster.seeds import Seed
from dynamo_client._cluster.view import View
from dynamo_client.errors import NoNodeAnswered

SETTLE_S = 0.25
"""How long opening waits for the other nodes, so that the first operations find their links."""
DIAL_DELAYS = 1.0
"""The failover delays for which opening waits for a minority. Raising it lets a frozen node delay
a new client; lowering it sends more first requests to other owners."""
GRACE_S = 0.05
"""Added to the timeout, so that a dial that times out can report its own, more specific error."""


async def fetch_first_view(
    seeds: tuple[Seed, ...],
    links: ConnectionPool,
    calls: Calls,
    clock: ClusterClock,
    timeout_ms: int,
) -> View:
    """Query all seeds concurrently and return the first view.

    Raises Unauthenticated if a seed rejects the credentials; WrongCluster, IncompatiblePeer or
    TlsFailed if every seed fails that way; otherwise NoNodeAnswered.
    """

    async def fetch(seed: Seed) -> View:
        while True:
            peer = await links.connect_seed(seed)
            try:
                return await fetch_view(calls, clock, peer, timeout_ms)
            except DynamoError:
                if peer.link is not None or not peer.is_awaited:
                    raise

    tasks = {asyncio.create_task(fetch(seed)): seed for seed in seeds}
    errors: dict[Seed, BaseException] = {}
    try:
        async with asyncio.timeout(timeout_ms / 1000 + GRACE_S):
            for result in asyncio.as_completed(tasks):
                with suppress(OSError, DynamoError):
                    return await result
    except TimeoutError:
        errors = {seed: TimeoutError() for task, seed in tasks.items() if not task.done()}
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    for task, seed in tasks.items():
        if not task.cancelled() and (error := task.exception()) is not None:
            errors[seed] = error
    # The cause lets the CLI distinguish a wrong service from a closed port.
    foreign = (error for error in errors.values() if isinstance(error, ProtocolViolation))
    raise _combine_errors(seeds, errors) from next(foreign, None)


async def wait_for_dials(router: Router) -> None:
    """Wait up to SETTLE_S for the pending dials of the local members to succeed or fail.

    Once a majority is linked, the others get DIAL_DELAYS, or as long as the majority took.
    """
    links, calls, peers = router.links, router.calls, router.list_local_peers()
    began_ms = calls.now_ms()

    def is_settled() -> bool:
        return not any(map(links.is_dialing, peers))

    with suppress(TimeoutError):
        async with asyncio.timeout(SETTLE_S):
            await links.wait_until(lambda: is_settled() or _is_majority_linked(peers))
            wait_ms = max(
                calls.now_ms() - began_ms, DIAL_DELAYS * calls.compute_failover_delay_ms(inf)
            )
            async with asyncio.timeout(wait_ms / 1000):
                await links.wait_until(is_settled)


def _is_majority_linked(peers: list[Peer]) -> bool:
    return 2 * sum(peer.link is not None for peer in peers) > len(peers)


async def catch_up(router: Router, seed_timeout_ms: int = 0) -> None:
    """Adopt the newest epoch that the members, or else the other seeds, announce in handshakes.

    The first seed may be behind, and stays so if it has left the cluster but still runs. The
    members that it names may all have left too. Without `seed_timeout_ms`, no seed is dialed.
    """
    while True:
        epoch, peers = router.view.ring.epoch, router.list_local_peers()
        has_majority = _is_majority_linked(peers)
        if seed_timeout_ms and not has_majority and router.links.find_newer(epoch) is None:
            await dial_other_seeds(router.links, epoch, seed_timeout_ms)
        if (newer := router.links.find_newer(epoch)) is not None:
            with suppress(DynamoError):
                router.adopt(
                    await fetch_view(router.calls, router.clock, newer, REFRESH_TIMEOUT_MS)
                )
        if router.view.ring.epoch <= epoch:
            return
        await wait_for_dials(router)


async def dial_other_seeds(links: ConnectionPool, epoch: int, timeout_ms: int) -> None:
    """Dial the seeds that are not known as members, until one has a newer epoch."""

    async def dial(seed: Seed) -> None:
        with suppress(OSError, DynamoError):
            await links.connect_seed(seed)

    known = {at for peer in links.peers.values() for at in (peer.address, peer.route)}
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000), asyncio.TaskGroup() as group:
            dials = {group.create_task(dial(seed)) for seed in links.seeds if seed not in known}
            while dials and links.find_newer(epoch) is None:
                _, dials = await asyncio.wait(dials, return_when=asyncio.FIRST_COMPLETED)
            for task in dials:
                task.cancel()


def _combine_errors(seeds: tuple[Seed, ...], errors: dict[Seed, BaseException]) -> Exception:
    for error in errors.values():
        if isinstance(error, Unauthenticated):
            return error
    for kind in (WrongCluster, IncompatiblePeer, TlsFailed):
        if errors and all(isinstance(error, kind) for error in errors.values()):
            return kind(str(next(iter(errors.values()))))
    causes = tuple((str(seed), reason_of(errors.get(seed, TimeoutError()))) for seed in seeds)
    return NoNodeAnswered(causes)
