"""Sends requests to the nodes' transaction service, and decides whether a client uses it."""

import asyncio
from typing import Any

from dynamo.errors import Code, Failure, OutcomeUnknown, Unavailable, ValueTooLarge
from dynamo.messages.security import POLICY_RESPONSE, WHO_AM_I
from dynamo.messages.transactions import TRANSACTION_REQUEST, TRANSACTION_RESPONSE
from dynamo.model.types import NodeId
from dynamo.operations.backoff import Backoff
from dynamo.operations.overload import is_disk_full
from dynamo.ring import partition_of, token_of
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.service import requests
from dynamo.transactions.service.wire import pack_request, unpack_reply
from dynamo.transactions.storage.layout import name_items, shorten_key
from dynamo_client._cluster.direct_call import DirectCall, WatchedCall
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router, pick_available

IDENTITY_MS = 10_000.0
"""How long the user's grants are trusted to choose between the service and the client's engine."""
IDENTITY_TIMEOUT_MS = 500.0
MARGIN_MS = 250.0
"""How much longer than the node the client waits, so that it learns why a request failed."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 5.0, 200.0
BODY_BYTES_MAX = 12 << 20
"""A larger request would be refused, or close the connection."""


class NodeTransport:
    def __init__(self, router: Router, *, has_tls: bool) -> None:
        """A connection without TLS has no user."""
        self._router, self.may_be_needed = router, has_tls
        self._is_restricted, self._identified_until_ms = True, 0.0
        self.user = ""
        self._identifying = asyncio.Lock()
        self._written: set[NodeId] = set()

    async def is_needed(self) -> bool:
        """Return whether the user is restricted, and so must use the service."""
        if not self.may_be_needed:
            return False
        calls = self._router.calls
        if calls.now_ms() >= self._identified_until_ms:
            calls.require_usable()
            await calls.sleep(0)  # leaves a blocked caller, whose Ctrl-C could keep the lock held
            await calls.wait_until_resumed(IDENTITY_TIMEOUT_MS)
            async with self._identifying:
                if calls.now_ms() >= self._identified_until_ms:
                    await self._identify()
        return self._is_restricted

    async def call(self, request: requests.Request, reply_type: Any, deadline_ms: float) -> Any:
        """Return the reply. Another node is tried unless the request may have changed something.

        A write with a token raises OutcomeUnknown as soon as its node is ejected, to be repeated.
        """
        calls, body = self._router.calls, pack_request(request)
        calls.require_usable()
        if len(body) > BODY_BYTES_MAX:
            raise ValueTooLarge(f"the request has {len(body)} bytes; use smaller or fewer values")
        if isinstance(request, requests.Flush):
            return await self._flush(body, deadline_ms)
        await calls.wait_until_resumed(deadline_ms - calls.now_ms())
        tried: list[NodeId] = []
        backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        while True:
            peer = self._pick(request, tried)
            if isinstance(request, requests.TableChange) and not tried:
                peer = await self._router.pick_fit()
            elif isinstance(request, requests.Write) and not _is_repeatable(request):
                peer = await self._router.pick_fit(lambda more: self._pick(request, tried + more))
            try:
                if peer is None:
                    raise self._router.explain_no_node().error()
                tried.append(peer.node)
                return unpack_reply(*await self._send(peer, request, body, deadline_ms), reply_type)
            except Unavailable as error:
                if peer is not None:
                    self._router.slow_nodes.watch(peer)
                if error.failure.unknown and _may_change(request):
                    raise OutcomeUnknown(error.failure, "") from None
                wait_ms = error.failure.retry_after_ms or backoff.pause_ms
                if is_disk_full(error) or calls.now_ms() + 2 * wait_ms >= deadline_ms:
                    raise error.failure._replace(unknown=False).error() from None
                if error.failure.code is Code.RATE_LIMITED or self._pick(request, tried) is None:
                    tried.clear()
                    await calls.sleep(wait_ms)
                    calls.require_usable()
                    backoff.advance_ms()

    async def _send(
        self, peer: Peer, request: requests.Request, body: bytes, deadline_ms: float
    ) -> tuple[str, bytes]:
        calls, link = self._router.calls, peer.link
        now_ms = calls.now_ms()
        if now_ms >= deadline_ms:
            raise Failure(
                Code.DEADLINE_EXCEEDED, "the request timed out before it was sent"
            ).error()
        timeout_ms = max(int(deadline_ms - now_ms), 1)
        if isinstance(request, requests.Write):
            self._written.add(peer.node)
        elif isinstance(request, requests.Get | requests.Describe) and timeout_ms > 2000:
            timeout_ms //= 2  # leaves time for another node if this one is silent
        elif isinstance(request, requests.Sweep):
            timeout_ms = requests.SWEEP_TIMEOUT_MS  # `deadline_ms` only ends the retries
        until_ms, fields = now_ms + timeout_ms + MARGIN_MS, (timeout_ms, body)
        waits = isinstance(request, requests.TableChange | requests.Sweep | requests.Flush)
        kinds = TRANSACTION_REQUEST, TRANSACTION_RESPONSE
        is_repeatable = _is_repeatable(request)
        if waits:
            call = DirectCall(
                calls, peer, *kinds, until_ms, fields, waits, is_repeatable=is_repeatable
            )
        else:
            call = WatchedCall(calls, peer, kinds, until_ms, fields, is_repeatable=is_repeatable)
        response = await calls.run(call, now_ms, ahead=True)
        if isinstance(response, Failure):
            is_lost = link is not None and (not link.is_open or calls.now_ms() >= until_ms)
            is_late = response.code is Code.DEADLINE_EXCEEDED
            raise response._replace(unknown=response.unknown or is_lost or is_late).error()
        if isinstance(request, requests.Write) and not response.error:
            peer.record_fitness(calls.now_ms())
        return response.error, response.body

    async def _flush(self, body: bytes, deadline_ms: float) -> None:
        written, self._written = self._written, set()
        peers = [peer for peer in self._router.links.peers.values() if peer.node in written]
        if linked := [peer for peer in peers if peer.link]:
            await run_all(self._send(peer, requests.Flush(), body, deadline_ms) for peer in linked)

    def _pick(self, request: requests.Request, tried: list[NodeId]) -> Peer | None:
        """Prefer a local owner of the first item, whose engine may remember it."""
        router, item = self._router, _find_first_item(request)
        table = item and router.view.by_name.get(name_items(item.table))
        peer = None
        if item and table:
            token = token_of(table.id, shorten_key(item.key))
            owners = router.owners(partition_of(token, router.view.ring.partitions), table.serving)
            local = [owner for owner in owners if router.regions.is_local(owner)]
            peer = pick_available(local, tried, router.calls.now_ms(), to_write=False)
        peer = peer or router.pick_any(tried)
        return peer if peer and peer.link and peer.in_flight < IN_FLIGHT_MAX else None

    async def _identify(self) -> None:
        """If no node answers, the last choice stands; the service works for every user."""
        calls, peer = self._router.calls, self._router.pick_any()
        now_ms = calls.now_ms()
        if peer is not None:
            call = DirectCall(calls, peer, WHO_AM_I, POLICY_RESPONSE, now_ms + IDENTITY_TIMEOUT_MS)
            response = await calls.run(call, now_ms, ahead=True)
            if not isinstance(response, Failure):
                self.user = response.result["user"] or ""
                self._is_restricted = _is_restricted(response.result)
                self._identified_until_ms = now_ms + IDENTITY_MS
                return
        self._identified_until_ms = calls.now_ms() + 2 * IDENTITY_TIMEOUT_MS


def _may_change(request: requests.Request) -> bool:
    if isinstance(request, requests.Write):
        return bool(request.token) or not requests.is_only_checks(request.changes)
    return isinstance(request, requests.Mutation)


def _is_repeatable(request: requests.Request) -> bool:
    return bool(isinstance(request, requests.Write) and request.token) or not _may_change(request)


def _is_restricted(identity: dict[str, Any]) -> bool:
    everything = {"access": "admin", "table": "*", "prefix": b""}
    return identity["user"] is not None and everything not in identity["grants"]


def _find_first_item(request: requests.Request) -> requests.Item | None:
    match request:
        case requests.Get(item):
            return item
        case requests.Write(changes):
            return min((each.item for each in changes), key=lambda item: (item.table, item.key))
    return None
