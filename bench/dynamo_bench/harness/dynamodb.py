"""A minimal client of a DynamoDB gateway on loopback. Unlike an SDK, it never retries."""

import asyncio
from collections.abc import Awaitable

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.keep_alive import KeepAliveConnection
from dynamo_bench.harness.network.addresses import HOST
from dynamo_client import AccessKey

_HEAD = (
    b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-amz-json-1.0\r\n%b\r\n"
    b"X-Amz-Target: DynamoDB_20120810.%b\r\nContent-Length: %d\r\n\r\n%b"
)
_DUMMY_SIGNATURE = (
    b"X-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 "
    b"Credential=dummy/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=0"
)
"""dynalite needs the form of a signature; neither it nor an unsecured gateway verifies it."""
IDLE_S_MAX = 3.0
"""An older connection is not reused, because the server may be closing it."""
POLL_S = 0.1


class Connection(KeepAliveConnection[bytes]):
    def call(
        self, operation: bytes, body: bytes, signature: bytes = _DUMMY_SIGNATURE
    ) -> Awaitable[bytes]:
        """Return the response's body. Raises CannotMeasure unless the status is 200."""
        return self.send(_HEAD % (signature, operation, len(body), body))

    def parse(self, head: bytes, body: bytes) -> bytes:
        if not body or not head.startswith(b"HTTP/1.1 200"):
            raise CannotMeasure(f"response {head[9:12]!r}: {body[:200]!r}")
        return body


class ConnectionPool:
    """Opens a connection for each request in flight."""

    def __init__(self, port: int, key: AccessKey | None = None) -> None:
        """`key` signs the requests."""
        self._port, self._key = port, key
        self._idle: list[tuple[Connection, float]] = []

    async def call(self, operation: bytes, body: bytes) -> bytes:
        """Return the response's body. Raises OSError, or CannotMeasure unless the status is 200."""
        loop = asyncio.get_running_loop()
        if self._idle and loop.time() - self._idle[-1][1] > IDLE_S_MAX:
            self.close()
        if self._idle:
            connection, _ = self._idle.pop()
        else:
            _, connection = await loop.create_connection(Connection, HOST, self._port)
        signature = _sign(self._key, operation, body) if self._key else _DUMMY_SIGNATURE
        try:
            response = await connection.call(operation, body, signature)
        except BaseException:
            connection.transport.close()
            raise
        self._idle.append((connection, loop.time()))
        return response

    async def create_table(self, name: str, request: bytes) -> None:
        """Send a CreateTable request, and wait until nothing of the table is being created."""
        await self.call(b"CreateTable", request)
        describe = b'{"TableName":"%b"}' % name.encode()
        while b'"CREATING"' in await self.call(b"DescribeTable", describe):
            await asyncio.sleep(POLL_S)

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop()[0].transport.close()


def _sign(key: AccessKey, operation: bytes, body: bytes) -> bytes:
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    target = {"X-Amz-Target": f"DynamoDB_20120810.{operation.decode()}"}
    request = AWSRequest("POST", "http://localhost/", target, body)
    SigV4Auth(Credentials(key.id, key.secret), "dynamodb", "us-east-1").add_auth(request)
    lines = [f"{name}: {request.headers[name]}" for name in ("X-Amz-Date", "Authorization")]
    return "\r\n".join(lines).encode()


def build_key_schema(*names: str) -> list[dict[str, str]]:
    roles = zip(names, ("HASH", "RANGE"), strict=False)
    return [{"AttributeName": name, "KeyType": role} for name, role in roles]
