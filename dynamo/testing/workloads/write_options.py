"""The options of a write or touch. Each is drawn independently of all the others."""

from random import Random
from typing import Literal, NamedTuple

from dynamo.messages.ttl import FOREVER_MS
from dynamo.testing.workloads.client import DEADLINE_MS

HOUR_MS = 3_600_000

Kind = Literal["put", "delete", "touch"]
ContextSource = Literal["none", "read", "earlier"]
IdKind = Literal["packed", "packed by caller", "key"]
Retry = Literal["never", "on failure", "always", "hedged", "late"]

# The weights favour what leaves replicas different: short TTLs, `w=1`, repeats and touches.
KINDS: dict[Kind, int] = {"put": 3, "touch": 6, "delete": 1}
CONTEXTS: dict[ContextSource, int] = {"none": 3, "read": 1, "earlier": 2}
IDS: dict[IdKind, int] = {"packed": 2, "packed by caller": 1, "key": 3}
RETRIES: dict[Retry, int] = {"never": 1, "on failure": 1, "always": 3, "hedged": 2, "late": 2}
TTLS_MS = {0: 1, 1000: 6, 1500: 1, HOUR_MS: 1, FOREVER_MS: 1}
EXTENSIONS_MS = {0: 1, 1500: 1, HOUR_MS: 2, FOREVER_MS: 4}
QUORUMS = {0: 3, 1: 5, 2: 1, 3: 1}
DEADLINES_MS = {DEADLINE_MS: 2, DEADLINE_MS // 5: 1}
CALL_OPTIONS = ("kind", "w", "strict", "deadline_ms", "is_batch", "retry")
"""The options that the items of a batch share."""


class WriteOptions(NamedTuple):
    """As on the wire, 0 selects the table's setting."""

    kind: Kind
    ttl_ms: int
    is_absolute: bool
    """Whether a TTL is sent as an expiry time, as for `ttl="keep"`."""
    extension_ms: int
    """The TTL of a touch."""
    context: ContextSource
    """`read` is a read-modify-write; `earlier` takes any context that the client has received."""
    id: IdKind
    """`packed` is the Python client's id. A gRPC caller chooses one of the others."""
    r: int
    w: int
    strict: bool
    deadline_ms: int
    is_batch: bool
    is_increment: bool
    """Whether a change of a document increments a counter, rather than adding to a set."""
    retry: Retry
    """`always` is a lost response, `hedged` does not wait for one, and `late` repeats the request
    during or after the next ones."""


def draw_options(rng: Random) -> WriteOptions:
    return WriteOptions(
        kind=_draw(rng, KINDS),
        ttl_ms=_draw(rng, TTLS_MS),
        is_absolute=rng.random() < 0.2,
        extension_ms=_draw(rng, EXTENSIONS_MS),
        context=_draw(rng, CONTEXTS),
        id=_draw(rng, IDS),
        r=_draw(rng, QUORUMS),
        w=_draw(rng, QUORUMS),
        strict=rng.random() < 0.5,
        deadline_ms=_draw(rng, DEADLINES_MS),
        is_batch=rng.random() < 0.3,
        is_increment=rng.random() < 0.3,
        retry=_draw(rng, RETRIES),
    )


def _draw[T](rng: Random, weights: dict[T, int]) -> T:
    return rng.choices(list(weights), list(weights.values()))[0]
