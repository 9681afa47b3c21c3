"""The nodes' transaction service inside a simulated client, whose faults then stop its commits."""

from collections.abc import Sequence
from typing import Any

from dynamo.errors import DynamoError
from dynamo.messages.permissions import Need
from dynamo.security.token_scopes import make_private
from dynamo.transactions.service.requests import Request
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.service.wire import pack_error, pack_request, unpack_reply, unpack_request
from dynamo.transactions.storage.envelope import pack
from dynamo_client import LogInfo, Transactions


class Administrator:
    """A `Caller` that may do everything."""

    def __init__(self, user: str = "") -> None:
        self.user = user

    def admit(self, action: str, needs: Sequence[Need]) -> None:
        pass

    def may_see(self, table: str) -> bool:
        return True

    def may_read_former(self, log: LogInfo) -> bool:
        return True

    def list_readers(self, table: str) -> bytes:
        return b""

    def scope_token(self, token: bytes) -> tuple[bytes, bytes]:
        return token, make_private(token, self.user)

    def record(self, action: str, result: str, table: str) -> None:
        pass


class EncodingTransport:
    """Passes requests and replies to a service on the host's engine, in their wire format."""

    user, may_be_needed = "", True

    def __init__(self, host: Transactions) -> None:
        self._host, self._service = (
            host,
            TransactionService(lambda: host._engines.renew_local().engine),
        )

    async def is_needed(self) -> bool:
        return True

    async def call(self, request: Request, reply_type: Any, deadline_ms: float) -> Any:
        timeout_ms = deadline_ms - self._host._engines.renew_local().engine.store.now_ms()
        try:
            received = unpack_request(pack_request(request))
            kind, body = "", pack(await self._service.serve(Administrator(), received, timeout_ms))
        except DynamoError as error:
            kind, body = pack_error(error)
        return unpack_reply(kind, body, reply_type)


def serve(host: Transactions) -> Transactions:
    """Return a client that uses `host` as a restricted user uses a node."""
    return Transactions(host._engines.renew_local().engine.store, transport=EncodingTransport(host))
