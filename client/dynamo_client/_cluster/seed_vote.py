"""Choose a cluster when the seeds belong to several, as after an address was reused.

The cluster with the most seeds wins, with a warning. A tie is an error. The vote runs while the
client dials the members, and waits for silent seeds only if they could change its result, for at
most SETTLE_S. A seed that answers later can only cause the warning.
"""

import asyncio
import logging
from collections import Counter
from contextlib import suppress

from dynamo.errors import WrongCluster
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.discovery import SETTLE_S
from dynamo_client._cluster.seeds import Seed

log = logging.getLogger("dynamo_client")


class SeedVote:
    """Collects the answers of the seeds that were slower than the first."""

    def __init__(self, links: ConnectionPool) -> None:
        self._links, self._is_decided = links, False
        self._deadline_s = asyncio.get_running_loop().time() + SETTLE_S
        silent = [seed for seed in links.seeds if seed not in links.seed_clusters]
        self._members = {at.address: at for at in links.peers.values() if links.is_kept(at.node)}
        self._tasks = {asyncio.create_task(self._ask(seed)): seed for seed in silent}

    async def decide(self) -> bytes:
        """Return the fingerprint of the cluster to use. Raises WrongCluster on a tie."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._deadline_s):
                while (pending := self._list_awaited()) and len(pending) >= self._count_lead()[1]:
                    await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        cluster, lead = self._count_lead()
        if not lead:
            raise WrongCluster(self._describe())
        self._is_decided = True
        self._warn_of_others(cluster)
        return cluster

    async def close(self) -> None:
        """Stop asking the seeds."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _ask(self, seed: Seed) -> None:
        links = self._links
        if (member := self._members.get(seed)) is None:
            await links.identify_seed(seed)
        else:
            await links.wait_for_dial(member)
            if member.link is not None:
                links.seed_clusters.setdefault(seed, links.cluster)
        if self._is_decided and links.seed_clusters.get(seed, links.cluster) != links.cluster:
            self._warn_of_others(links.cluster)

    def _list_awaited(self) -> list[asyncio.Task[None]]:
        """A silent member, which may be in a distant region, is awaited only in a dispute."""
        is_disputed = len({*self._links.seed_clusters.values()}) > 1
        return [
            task
            for task, seed in self._tasks.items()
            if not task.done() and (is_disputed or seed not in self._members)
        ]

    def _count_lead(self) -> tuple[bytes, int]:
        """Return the leading cluster, and how many more seeds it has than the next."""
        (cluster, votes), *others = Counter(self._links.seed_clusters.values()).most_common(2)
        return cluster, votes - sum(count for _, count in others)

    def _warn_of_others(self, cluster: bytes) -> None:
        if set(self._links.seed_clusters.values()) != {cluster}:
            log.warning("using cluster %s, but %s", cluster.hex(), self._describe())

    def _describe(self) -> str:
        answers = sorted(self._links.seed_clusters.items())
        listed = ", ".join(f"{seed} to {cluster.hex()}" for seed, cluster in answers)
        return f"the seeds belong to different clusters ({listed}); remove the outdated seeds"
