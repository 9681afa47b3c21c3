"""Sends the workload's item requests to the nodes' transaction service, on the gateways' items.

A node that is killed or paused then stops an engine in the middle of a commit. Tokens get
the form that a gateway gives them, so a write may begin on one path and be repeated on the other.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Any

import msgspec

from dynamo_bench.chaos.dynamodb.api import (
    decode_value,
    encode_key,
    encode_transaction,
    encode_value,
)
from dynamo_bench.chaos.transactions.history import Item, Step, Value
from dynamo_bench.chaos.transactions.workload import Failed, Gateway
from dynamo_client import (
    DELETE,
    KEEP,
    Action,
    ConditionFailed,
    Database,
    OutcomeUnknown,
    TransactionCancelled,
    TransactionConflict,
    Unavailable,
)

WRITES, TOKEN_WRITES = "writes by the nodes", "writes with a token by the nodes"
REPLAYS = "tokens that the nodes recognized"


class NodeServiceGateway:
    """A `Gateway`. Other requests go to `fallback`."""

    hides_expired = True

    def __init__(self, db: Database, fallback: Gateway) -> None:
        self._transactions, self._fallback = db.transactions, fallback
        self._transactions.use_nodes()
        self.counts: Counter[str] = Counter()

    def __getattr__(self, method: str) -> Any:
        return getattr(self._fallback, method)

    async def write(self, steps: Sequence[Step], token: str | None) -> None:
        request = msgspec.json.encode(encode_transaction(steps, token), order="sorted")
        fingerprint = sha256(request).digest()[:16]
        table = self._transactions.table
        actions = [Action(table(s.item.table), s.item.key, partial(_run_step, s)) for s in steps]
        try:
            written = await self._transactions.write(
                actions, token=token and f"/{token}", fingerprint=fingerprint
            )
        except TransactionCancelled as error:
            false = [at for at, one in enumerate(error.reasons) if isinstance(one, ConditionFailed)]
            raise Failed("rejected" if false else "not applied", str(error), false) from None
        except OutcomeUnknown as error:
            raise Failed("unknown", str(error)) from None
        except (Unavailable, TransactionConflict) as error:
            raise Failed("not applied", str(error)) from None
        self.counts[REPLAYS if written is None else TOKEN_WRITES if token else WRITES] += 1

    async def read(self, items: Sequence[Item]) -> list[Value | None]:
        names = [(self._transactions.table(item.table), item.key) for item in items]
        try:
            return [each and decode_value(each) for each in await self._transactions.read(names)]
        except (Unavailable, TransactionCancelled) as error:
            raise Failed("not applied", str(error)) from None


def _run_step(step: Step, stored: Any) -> Any:
    old = stored and decode_value(stored)
    if not step.holds(old):
        raise ConditionFailed(stored)
    new = step.apply(old)
    if step.effect == "keep":
        return KEEP
    return encode_key(step.item) | encode_value(new) if new else DELETE
