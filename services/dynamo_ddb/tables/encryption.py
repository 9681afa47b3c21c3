"""`SSESpecification`, which the cluster's encryption at rest implements.

Invariant: a table is reported as encrypted only if every node was, when it last answered.

See design/transactions.md#encryption.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from dynamo.toolkit.process import real_time as time
from dynamo_client import Database
from dynamo_ddb.errors import ServiceUnavailable, ValidationException, invalid_parameter

STATUS_TTL_S = 5.0
"""Raising it delays the report of an unencrypted node; lowering it asks the nodes more often."""
STATUS_TIMEOUT_MS = 2000
_WORST_FIRST = "DISABLED", "ENABLING", "ENABLED"


def parse_encryption(specification: Mapping[str, Any]) -> bool:
    """Return whether an `SSESpecification` asks for encryption. Raises ValidationException."""
    details = sorted(specification.keys() - {"Enabled"})
    if details and specification.get("Enabled") is False:
        raise invalid_parameter(f"{details[0]} can not be specified if Enabled is false")
    return bool(specification.get("Enabled", details))


class Encryption:
    """What the nodes report about their encryption."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._states: dict[str, str | None] = {}
        """By node; None if it has never answered."""
        self._expires_s = 0.0
        self._refreshing = asyncio.Lock()

    async def require(self, request: Mapping[str, Any]) -> None:
        """Raise DynamoDBError if the request asks for encryption that some node may lack."""
        if not parse_encryption(request.get("SSESpecification", {})):
            return
        states = await self._read_states(is_cached=False)
        if plain := [name for name, state in states.items() if state == "DISABLED"]:
            raise ValidationException(
                f"SSESpecification needs encryption at rest, which is off on {', '.join(plain)}; "
                "set security.encryption_key_file on every node and restart them in turn, or run "
                "`dynamo-node up --dynamodb-port` with a new --data"
            )
        if silent := [name for name, state in states.items() if state is None]:
            raise ServiceUnavailable(
                f"SSESpecification needs encryption at rest, which {', '.join(silent)} did not "
                "confirm; retry when every node answers"
            )

    async def describe(self) -> dict[str, str]:
        """Return the `SSEDescription` of a table that asked for encryption."""
        states = [state for state in (await self._read_states(is_cached=True)).values() if state]
        if not states:
            raise ServiceUnavailable("No node reported whether it encrypts its data; retry")
        return {"Status": min(states, key=_WORST_FIRST.index), "SSEType": "AES256"}

    async def _read_states(self, *, is_cached: bool) -> dict[str, str | None]:
        asked_s = time.monotonic()
        async with self._refreshing:
            if self._expires_s <= asked_s + (0 if is_cached else STATUS_TTL_S):
                nodes = (await self._database.status(timeout_ms=STATUS_TIMEOUT_MS))["nodes"]
                self._states = {
                    name: _parse_state(node["disk"]) if "disk" in node else self._states.get(name)
                    for name, node in nodes.items()
                }
                self._expires_s = time.monotonic() + STATUS_TTL_S
        return self._states


def _parse_state(disk: Mapping[str, Any]) -> str:
    if usage := disk.get("encryption"):
        return "ENABLING" if usage["plaintext"] else "ENABLED"
    return "ENABLED" if disk.get("has_key_file") else "DISABLED"  # A node in memory has no files.
