"""Revoke sessions, and retry until the store has a quorum again.

Invariant: this process refuses a session for as long as its revocation is pending. The gateway
has no disk, so the browser keeps the session's id meanwhile, and any gateway can finish the work.
"""

import asyncio
from collections import OrderedDict
from itertools import compress, islice

import structlog

from dynamo_protos.shop.session_pb2 import RevokeSessionRequest
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.gateway.cookies import SIGNED_OUT, Cookies
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.transport.rpcs import find_rpc

PENDING_MAX = 100_000
"""Beyond this a revocation is retried only by the next request of its browser."""
TIMEOUT_MS = 2_000
"""Per attempt. Raising it slows signing out in an outage; lowering it leaves more to retries."""
RETRY_S = 1.0
CONCURRENT_RETRIES = 16


class Revocations:
    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._pending: OrderedDict[str, None] = OrderedDict()
        self._unchecked: OrderedDict[str, None] = OrderedDict()

    def is_pending(self, session_id: str) -> bool:
        return session_id in self._pending or session_id in self._unchecked

    def schedule(self, session_id: str) -> None:
        """Leave a revocation to `run`."""
        if len(self._pending) < PENDING_MAX or session_id in self._pending:
            self._pending[session_id] = None
            self._pending.move_to_end(session_id)  # one that keeps failing must not block others
        else:
            structlog.get_logger().warning("too many pending revocations; one is not retried")

    def schedule_unchecked(self, session_id: str) -> None:
        """Like `schedule`, for an id that may be invented. These go last, and a few per second."""
        if len(self._unchecked) < PENDING_MAX:
            self._unchecked[session_id] = None

    async def revoke_login(self, cookies: Cookies) -> None:
        """Revoke the session that a browser's login cookies name, if any."""
        if cookies.session_id and not await self.revoke(cookies.session_id):
            cookies.mark_signed_out()

    async def resume(self, cookies: Cookies) -> None:
        """Confirm a browser's earlier revocations, or take them over from another process."""
        ids = cookies.list_signed_out()
        if new := [id for id in ids if id not in self._pending]:
            results = await asyncio.gather(*map(self.revoke, new))
            ended = set(compress(new, results))
            cookies.set(SIGNED_OUT, "|".join(id for id in ids if id not in ended))

    async def revoke(self, session_id: str) -> bool:
        """Try once and return whether the session has ended. If not, `run` retries."""
        self.schedule(session_id)
        rpc = find_rpc("session.Revoke")
        method = getattr(self._peers.stub(rpc.peer, rpc.stub), rpc.method)
        try:
            await call_peer(method, RevokeSessionRequest(session_id=session_id), TIMEOUT_MS)
        except PeerFailed as error:
            if error.code not in PERMANENT_CODES:
                return False
        self._pending.pop(session_id, None)
        return True

    async def run(self) -> None:
        """Retry the pending revocations until cancelled."""
        while True:
            batch = list(islice(self._pending, CONCURRENT_RETRIES))
            if not any(await asyncio.gather(*map(self.revoke, batch))):
                await asyncio.sleep(RETRY_S)
                while self._unchecked and len(self._pending) < CONCURRENT_RETRIES:
                    self.schedule(self._unchecked.popitem(last=False)[0])
