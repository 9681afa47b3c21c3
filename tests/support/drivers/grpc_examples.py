"""Build and run the gRPC guide's programs, and send any request on the channels that they open."""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest
from processes.cluster_process import DEADLINE_S, ENVIRONMENT

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "docs/examples"
SENDERS = Path(__file__).with_name("grpc_senders")
TIMEOUT_S = 15
"""The guide's deadline."""
STATUSES = {status.value[0]: status.name for status in grpc.StatusCode}

Ask = Callable[[str], Awaitable[list[str]]]
"""Gives a program a line of input, and returns the words of its next line of output."""


class Toolchain(NamedTuple):
    folder: str
    build: str
    cart: list[str]
    sender: list[str]


TOOLCHAINS = {
    "python": Toolchain(
        ".",
        'cp "$SENDERS/send.py" .',
        [sys.executable, "grpc_cart.py"],
        [sys.executable, "send.py"],
    ),
    "node": Toolchain(
        "node",
        'cp "$SENDERS/send.mjs" . && npm install --silent --ignore-scripts --no-audit',
        ["node", "cart.mjs"],
        ["node", "send.mjs"],
    ),
    "go": Toolchain(
        "go",
        'mkdir send && cp "$SENDERS/send.go" cart/connect.go send && '
        "go generate && go build -o bin/ ./cart ./send",
        ["bin/cart"],
        ["bin/send"],
    ),
}
_EXTERNAL = [pytest.mark.long, pytest.mark.external]
LANGUAGES = ["python", pytest.param("node", marks=_EXTERNAL), pytest.param("go", marks=_EXTERNAL)]


class CallFailed(Exception):
    """Its text begins with the name of the gRPC status."""


class Sender(NamedTuple):
    """A program of `grpc_senders`.

    For each line `METHOD TIMEOUT_S FILE...`, it sends the files concurrently, overwrites each with
    its response or error, and prints the status codes.
    """

    ask: Ask
    folder: Path

    async def call(self, method: str, *requests: bytes) -> list[bytes]:
        """Return the responses of a method of `KV`. Raises CallFailed."""
        files = [self.folder / f"message{number}" for number in range(len(requests))]
        for file, request in zip(files, requests, strict=True):
            file.write_bytes(request)
        names = " ".join(file.name for file in files)
        codes = await self.ask(f"/dynamo.v1.KV/{method} {TIMEOUT_S} {names}")
        for file, code in zip(files, map(int, codes), strict=True):
            if code:
                raise CallFailed(f"{STATUSES[code]}: {file.read_text()}")
        return [file.read_bytes() for file in files]


class Example(NamedTuple):
    """A built copy of one language's programs."""

    toolchain: Toolchain
    folder: Path

    @asynccontextmanager
    async def start(self, command: list[str], variables: dict[str, str]) -> AsyncIterator[Ask]:
        process = await asyncio.create_subprocess_exec(
            *command,
            cwd=self.folder,
            env=ENVIRONMENT | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

        async def ask(line: str) -> list[str]:
            process.stdin.write(f"{line}\n".encode())
            answer = await asyncio.wait_for(process.stdout.readline(), DEADLINE_S)
            assert answer, "the program failed; see its stderr"
            return answer.decode().split()

        try:
            yield ask
            process.stdin.close()
            assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

    @asynccontextmanager
    async def connect(self, nodes: str, variables: dict[str, str]) -> AsyncIterator[Sender]:
        async with self.start([*self.toolchain.sender, nodes], variables) as ask:
            yield Sender(ask, self.folder)


@cache
def build_example(language: str, directory: Path) -> Example:
    """Build a copy under `directory`, or skip the test if the language is not installed."""
    if language != "python" and shutil.which(language) is None:
        pytest.skip(f"{language} is not on PATH")
    toolchain, root = TOOLCHAINS[language], directory / f"grpc-example-{language}"
    folder = shutil.copytree(EXAMPLES, root / "docs/examples") / toolchain.folder
    (root / "protos").symlink_to(ROOT / "protos")
    variables = {"PROTOC": f"{sys.executable} -m grpc_tools.protoc", "SENDERS": str(SENDERS)}
    command = ["sh", "-c", toolchain.build]
    subprocess.run(command, cwd=folder, env=ENVIRONMENT | variables, check=True, timeout=600)
    return Example(toolchain, folder)
