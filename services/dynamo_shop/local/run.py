"""One shop from its first process to its last: what is checked before, and what happens then."""

import asyncio
import errno
import fcntl
import json
import os
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.local.keeper import Keeper
from dynamo_shop.local.plan import HOST, ShopLayout
from dynamo_shop.local.reporter import Teller
from dynamo_shop.local.seed_data import seed_products
from dynamo_shop.runtime.durable import create_directory
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.process import write_atomically

SAME_SIGNAL_S = 0.3
"""Signals this close are one: of a Ctrl-C, `timeout` and other wrappers pass a second copy on."""


class UpOptions(NamedTuple):
    """What the command line said."""

    plan: ShopLayout
    stock: int | None = None
    ready_file: Path | None = None
    verbose: bool = False


def up(options: UpOptions) -> int:
    """Run a shop until a signal; the exit status. Raises CannotServe, PeerFailed."""
    plan = options.plan
    with _owned(plan.directory):
        for port in plan.ports():
            _require_free(port)
        plan.run.mkdir(exist_ok=True)
        for old in plan.run.iterdir():
            old.unlink()
        return asyncio.run(_run(options))


async def _run(options: UpOptions) -> int:
    plan, teller = options.plan, Teller(options.plan, options.verbose)
    keeper = Keeper(plan.stages(), teller)
    loop, first_s = asyncio.get_running_loop(), 0.0

    def stop() -> None:
        nonlocal first_s
        if not first_s:
            first_s = loop.time()
            teller.stopping()
        elif loop.time() < first_s + SAME_SIGNAL_S:
            return
        keeper.stop()

    async def opened() -> None:
        async with Peers(plan.shop) as peers:
            await seed_products(peers, options.stock)
        if options.ready_file is not None:
            write_atomically(options.ready_file, json.dumps(_facts(plan), indent=2) + "\n")
        teller.greet()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, stop)
    try:
        return await keeper.run(opened)
    finally:
        if options.ready_file is not None:
            options.ready_file.unlink(missing_ok=True)


def _facts(plan: ShopLayout) -> dict[str, object]:
    """The ready file's object."""
    return {
        "pid": os.getpid(),
        "shop": plan.shop,
        "apart": {name: plan.apart_at(name) for name in plan.apart},
        "vault": plan.vault,
        "provider": plan.provider,
        "smtp": plan.smtp,
        "seeds": plan.nodes,
        "metrics": plan.metrics(),
        "mails": str(plan.mails),
        "run": str(plan.run),
    }


@contextmanager
def _owned(directory: Path) -> Iterator[None]:
    """The directory, made if there is none, for this process alone. Raises CannotServe."""
    try:
        create_directory(directory)
        file = os.open(directory / "up.lock", os.O_RDWR | os.O_CREAT, 0o644)
    except OSError as error:
        why = "it is a file" if directory.is_file() else error.strerror
        raise CannotServe(f"{directory} cannot be used as a directory: {why}") from error
    try:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(file, 32, 0).decode("ascii", "replace").strip()
            told = f"the shop in {directory} is open already (pid {holder})"
            raise CannotServe(f"{told}; stop it or choose another --data") from None
        os.ftruncate(file, 0)
        os.pwrite(file, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        os.close(file)


def _require_free(port: int) -> None:
    """Raise CannotServe unless one can listen there."""
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((HOST, port))
            listener.listen(1)
        except OSError as error:
            why = "is in use" if error.errno == errno.EADDRINUSE else f"is {error.strerror}"
            told = f"port {port} {why}; stop what listens there, or choose others with --port"
            raise CannotServe(told) from None
