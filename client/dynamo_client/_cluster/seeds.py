"""Parse seed addresses."""

from collections.abc import Sequence
from os import PathLike
from typing import NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.security.access_keys import has_secret
from dynamo.wire.embedded import InProcessNode

DEFAULT_PORT = 7400
SEEDS_MAX = 64
"""One response lists every node, so more seeds add nothing."""


class Seed(NamedTuple):
    """An address for the initial connection."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


EMBEDDED = Seed("embedded", 0)
"""Stands for a node in this process, which has no address."""
EMBEDDING_HINT = (
    "for a store in a directory, pass dynamo_node.Embedded(DIRECTORY) in Python, or run "
    "`dynamo --data DIRECTORY`"
)


def split_seeds(seeds: Sequence[object]) -> tuple[tuple[str, ...], InProcessNode | None]:
    """Return the addresses or the embedded store among the seeds. Raises InvalidRequest."""
    for seed in seeds:
        if isinstance(seed, InProcessNode):
            if len(seeds) > 1:
                raise InvalidRequest(f"{seed!r} must be the only seed; remove the others")
            return (), seed
        if not isinstance(seed, str):
            hint = (
                EMBEDDING_HINT if isinstance(seed, PathLike) else "pass several as connect(*seeds)"
            )
            raise InvalidRequest(f"a seed must be a str, not {type(seed).__name__}; {hint}")
    return tuple(seed for seed in seeds if isinstance(seed, str)), None


def parse_seeds(*texts: str) -> tuple[Seed, ...]:
    """Parse comma-separated `HOST`, `HOST:PORT` or `[ADDRESS]:PORT`. Raises InvalidRequest."""
    parts = [part.strip() for text in texts for part in text.split(",")]
    seeds = dict.fromkeys(_parse_seed(part) for part in parts if part)
    if not 0 < len(seeds) <= SEEDS_MAX:
        raise InvalidRequest(f"{len(seeds)} seeds were given; 1 to {SEEDS_MAX} are needed")
    return tuple(seeds)


def _parse_seed(text: str) -> Seed:
    if "://" in text or "@" in text or has_secret(text):  # Do not show a secret.
        raise InvalidRequest("a seed has a scheme or a key; write HOST:PORT, or one dynamo:// URL")
    if "/" in text:
        raise InvalidRequest(f"{text!r} is not a valid seed; write HOST:PORT or, {EMBEDDING_HINT}")
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        host, port = text, str(DEFAULT_PORT)
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise InvalidRequest(f"{text!r} is not a valid seed; write IPv6 as [ADDRESS]:PORT")
    if not port.isascii() or not port.isdigit() or not 0 < int(port) < 1 << 16:
        host = ""
    if not host or host.isdigit():  # the resolver would read a bare 7400 as 0.0.28.232
        raise InvalidRequest(
            f"{text!r} is not a valid seed; write HOST:PORT, such as 127.0.0.1:7400"
        )
    return Seed(host, int(port))
