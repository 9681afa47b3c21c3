"""An etcd client that gets past a sick member as well as a client can.

It spreads requests over all members, repeats one at another member when it is slow or fails, takes
the first answer, and then avoids the members that lost. Its requests are idempotent.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from importlib import import_module
from itertools import count
from typing import Any

import grpc

DEADLINE_S = 5.0
"""Several election timeouts, and five times the default timeout of dynamo-kv's client."""
HEDGE_S = 0.1
AVOID_S = 2.0
IN_FLIGHT_MAX = 500
"""With more attempts under way no request is repeated, or a busy cluster would never recover."""
_REQUIRE_LEADER = (("hasleader", "true"),)
"""A member without a leader then refuses at once."""
_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 1000),
)


class EtcdClient:
    def __init__(self, addresses: Sequence[str]) -> None:
        self.rpc: Any = import_module("aetcd.rpc")
        """etcd's messages and stubs. aetcd's own client knows only one endpoint."""
        self._channels = [grpc.aio.insecure_channel(each, _OPTIONS) for each in addresses]
        self._stubs = [self.rpc.KVStub(channel) for channel in self._channels]
        self._avoided_until_s = [0.0] * len(addresses)
        self._turns, self._in_flight = count(), 0

    def close_with(self, stack: AsyncExitStack) -> None:
        for channel in self._channels:
            stack.push_async_callback(channel.close)

    async def get(self, key: bytes, end: bytes = b"") -> bytes | None:
        """Return the first value of the range."""
        response = await self.call("Range", self.rpc.RangeRequest(key=key, range_end=end))
        return next((each.value for each in response.kvs), None)

    async def put(self, key: bytes, value: bytes) -> None:
        await self.call("Put", self.rpc.PutRequest(key=key, value=value))

    async def put_all(self, keys: Sequence[bytes], value: bytes) -> None:
        """Write up to 128 keys in one transaction."""
        puts = [{"request_put": {"key": key, "value": value}} for key in keys]
        await self.call("Txn", self.rpc.TxnRequest(success=puts))

    async def call(self, method: str, request: object) -> Any:
        """Return the response. Raises TimeoutError unless an attempt succeeds within DEADLINE_S."""
        attempts: list[asyncio.Future[Any]] = []
        try:
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    member = self._choose_member()
                    attempts.append(asyncio.ensure_future(self._attempt(member, method, request)))
                    while not await self._wait_for_success(attempts):
                        if self._in_flight < IN_FLIGHT_MAX:
                            break
                    else:
                        return next(at.result() for at in attempts if at.done() and at.result())
                    self._avoided_until_s[member] = time.monotonic() + AVOID_S
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def find_problem(self, leader: int) -> str:
        """Return why the cluster is not healthy under this leader, and ask for that leader."""
        stubs = [self.rpc.MaintenanceStub(channel) for channel in self._channels]
        try:
            statuses = [await stub.Status(self.rpc.StatusRequest(), timeout=1) for stub in stubs]
            ids = [status.header.member_id for status in statuses]
            leaders = {status.leader for status in statuses}
            if len(leaders) > 1 or not leaders <= {*ids}:
                return "etcd has no leader"
            if (current := ids.index(*leaders)) != leader:
                move = self.rpc.MoveLeaderRequest(targetID=ids[leader])
                await stubs[current].MoveLeader(move, timeout=DEADLINE_S)
                return "etcd has another leader"
            for stub in self._stubs:  # A linearizable read waits until its member has caught up.
                await stub.Range(self.rpc.RangeRequest(key=b"0"), timeout=1)
        except grpc.aio.AioRpcError as error:
            return f"an etcd member does not answer: {error.details()}"
        self._avoided_until_s = [0.0] * len(stubs)
        return ""

    def _choose_member(self) -> int:
        members, now_s = range(len(self._stubs)), time.monotonic()
        usable = [at for at in members if self._avoided_until_s[at] <= now_s] or members
        return usable[next(self._turns) % len(usable)]

    async def _attempt(self, member: int, method: str, request: object) -> Any:
        """Return the response, or None."""
        self._in_flight += 1
        try:
            return await getattr(self._stubs[member], method)(request, metadata=_REQUIRE_LEADER)
        except grpc.RpcError:
            return None
        finally:
            self._in_flight -= 1

    async def _wait_for_success(self, attempts: Sequence[asyncio.Future[Any]]) -> bool:
        """Return False when the next attempt is due, which takes longer each time."""
        until_s = time.monotonic() + HEDGE_S * len(attempts)
        while not any(each.done() and each.result() for each in attempts):
            pending = [each for each in attempts if not each.done()]
            if not pending and len(attempts) < len(self._stubs) and self._in_flight < IN_FLIGHT_MAX:
                return False
            if (left_s := until_s - time.monotonic()) <= 0:
                return False
            if pending:
                await asyncio.wait(pending, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
            else:
                await asyncio.sleep(left_s)
        return True
