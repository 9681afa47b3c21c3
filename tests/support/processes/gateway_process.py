"""`dynamo-ddb serve` as a child process."""

import re
import signal
import sys
from collections.abc import Sequence
from typing import Self

from processes.cluster_process import DEADLINE_S, Program, until

ENDPOINT = re.compile(r"https?://127\.0\.0\.1:\d+")


class GatewayProcess(Program):
    """A gateway on a free port, unless `options` name one. Leaving its block stops it."""

    def __init__(
        self, seeds: str, *options: str, python: Sequence[str] = (sys.executable, "-P")
    ) -> None:
        super().__init__(
            *python, "-m", "dynamo_ddb", "serve", "--seeds", seeds, "--port", "0", *options
        )

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.signal(signal.SIGTERM)
        await self.ended()

    async def endpoint(self, seconds: float = DEADLINE_S) -> str:
        """Wait until the gateway listens, and return its URL."""

        def find() -> re.Match[str] | None:
            assert self.status is None, self.all_output()
            return ENDPOINT.search("\n".join(self.out))

        await until(find, "the gateway listens", seconds)
        return find()[0]
