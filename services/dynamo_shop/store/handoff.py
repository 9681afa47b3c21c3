"""Wait for hinted handoff, so that a read of all owners sees every write on a reachable node.

A write during an outage may be acknowledged by fallback nodes alone, and reads pass those over as
soon as the owners are back. A node deletes a hint only after its owner has stored it.

One failure domain may be missing or far behind, because the shop promises to survive its loss and
its return. More than that could hold, or be owed, all W copies of a write.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo_client import Code, Database, Failure, InvalidRequest, QuorumNotReached, Unavailable
from dynamo_shop.util.deadline import Deadline

NODE_WAIT_MS = 250
"""How long the last failure domain may take to respond. Raising it slows every wait while a node is
silent; lowering it counts more slow nodes as missing."""
HINTS_WAIT_MS = 2000
"""How long to wait for pending hints. Raising it delays requests behind a long backlog; lowering it
refuses more of them just after an outage."""
POLL_MS = 50
_DOMAINS_MIN = 3
"""With fewer zones or hosts than this, one of them holds a quorum, so it is no failure domain."""

Status = Mapping[str, Any]
Statuses = Mapping[str, Status]


class _SharedStatus:
    """Lets concurrent polls share their requests to one node. A silent node delays no other."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._requests_started = 0
        self._latest_request = 0
        self._latest: Status = {}

    async def fetch(self, request: Callable[[], Awaitable[Status]]) -> Status:
        """Return the result of a request that began after this call."""
        earlier = self._requests_started
        async with self._turn:
            if self._latest_request <= earlier:
                self._requests_started += 1
                self._latest = await request()
                self._latest_request = self._requests_started
            return self._latest


class HandoffWatch:
    def __init__(self, database: Database) -> None:
        self._database = database
        self._shared: defaultdict[str, _SharedStatus] = defaultdict(_SharedStatus)

    async def wait(self, timeout_ms: float) -> bool:
        """Wait until no serving node is owed a hint. Return whether every node is serving.

        A single failure domain that is behind gets at most half of the timeout. Raises Unavailable
        if several are missing, or stay behind.
        """
        wait_for_one = Deadline(min(HINTS_WAIT_MS, timeout_ms / 2))
        wait_for_several = Deadline(HINTS_WAIT_MS)
        problem = f"too few nodes responded within {timeout_ms:.0f} ms"
        domains = self._assign_domains()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                while True:
                    statuses = await self._poll(domains, timeout_ms)
                    serving = {at for at, each in statuses.items() if each["state"] == "serving"}
                    if _count_missing(domains, serving) > 1:
                        missing = ", ".join(sorted(domains.keys() - serving))
                        raise _build_error(f"the nodes {missing} are not serving")
                    current = serving.difference(*(each["hints"] for each in statuses.values()))
                    if _count_missing(domains, current) > 1:
                        problem = "the writes of an outage are still being delivered"
                        if wait_for_several.is_over():
                            break
                    elif current == serving or wait_for_one.is_over():
                        return serving >= domains.keys()
                    await asyncio.sleep(POLL_MS / 1000)
        raise _build_error(problem)

    def _assign_domains(self) -> dict[str, str]:
        """Return the zone, host or node of each member in this region."""
        region = self._database.region
        members = [
            member
            for ring in filter(None, (self._database.ring(), self._database.target()))
            for member in ring.members
            if getattr(ring.region_of(member.node), "name", None) == region
        ]
        zones: dict[str, str] = {member.node: member.zone for member in members}
        hosts: dict[str, str] = {member.node: member.host for member in members}
        for domains in (zones, hosts):
            if len({*domains.values()}) >= _DOMAINS_MIN:
                return domains
        # The workers of `n1` are named `n1`, `n1+1` and so on.
        return {member.node: member.node.partition("+")[0] for member in members}

    async def _poll(self, domains: Mapping[str, str], timeout_ms: float) -> Statuses:
        statuses: dict[str, Status] = {}

        async def ask(node: str) -> None:
            with suppress(InvalidRequest):  # it has just left the cluster
                request = partial(self._database.node_status, node, timeout_ms=timeout_ms)
                status = await self._shared[node].fetch(request)
                if status["state"] != "unreachable":
                    statuses[node] = status

        requests = [asyncio.create_task(ask(node)) for node in domains]
        try:
            _, pending = await asyncio.wait(requests, timeout=NODE_WAIT_MS / 1000)
            while pending and _count_missing(domains, statuses) > 1:
                _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for request in {*requests} - pending:
                request.result()
        finally:
            for request in requests:
                request.cancel()
        return statuses


def _count_missing(domains: Mapping[str, str], present: Collection[str]) -> int:
    return len({domain for node, domain in domains.items() if node not in present})


def _build_error(problem: str) -> Unavailable:
    message = f"{problem}, so the latest writes cannot be read; retry later"
    return QuorumNotReached(Failure(Code.QUORUM_NOT_REACHED, message))
