"""Programs that need their own interpreter: `python client_programs.py NAME [ARGUMENT...]`."""

import asyncio
import atexit
import multiprocessing
import os
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Coroutine
from importlib import import_module
from typing import Any

import dynamo_client
from dynamo_client import Closed, Conflict, sync

SEEDS = os.environ["SEEDS"]
OPTIONS = {"timeout_ms": 30_000, "connect_timeout_ms": 30_000}
KEY = f"run {os.getpid()}"


def run_forked(work: Callable[[str], None], parent_work: Callable[[str], None]) -> None:
    """Run `work` in two children while the parent keeps working."""
    children = []
    for name in ("first", "second"):
        if pid := os.fork():
            children.append(pid)
            continue
        try:
            work(name)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    parent_work("during")
    assert [os.waitpid(pid, 0)[1] for pid in children] == [0, 0]
    parent_work("after")


def expect(error_type: type[Exception], call: Callable[[], object]) -> Exception:
    try:
        call()
    except error_type as error:
        return error
    raise AssertionError(f"{error_type.__name__} was not raised")


def sync_fork() -> None:
    with sync.connect(SEEDS, session=True, **OPTIONS) as db:
        session, ledger = db.session(), db.strong("ledger")
        table, visits = session.table("session"), db.table("document").map(KEY).counter("visits")
        table.put("in the session", 1)
        db.table("session").put("on the connection", 1)
        entries = table.scan()

        def work(name: str) -> None:
            for _ in range(3):
                table.put(name, name)
                assert table.get(name).value == name
                visits.add()
                ledger.update(KEY, lambda count: (count or 0) + 1)

        def child(name: str) -> None:
            work(name)
            assert b"in the session" in session.token()
            assert b"on the connection" in db.token()
            expect(Closed, lambda: next(entries))
            db.close()

        run_forked(child, work)
        assert visits.get() == ledger.get(KEY).value == 12


def asyncio_fork(loop_module: str) -> None:
    loop, lock = (
        import_module(loop_module).new_event_loop(),
        multiprocessing.get_context("fork").Lock(),
    )

    def run(coroutine: Coroutine[Any, Any, Any]) -> Any:
        """The processes share the loop's io_uring, and libuv aborts if two use it at once."""
        with lock:
            return loop.run_until_complete(coroutine)

    db = run(dynamo_client.connect(SEEDS, **OPTIONS).__aenter__())
    client = dynamo_client.Client(SEEDS, **OPTIONS)
    table, lazy = db.table("session"), client.table("session")
    run(lazy.put(KEY, "value"))
    links = [peer.link for peer in db._router.links.peers.values() if peer.link]
    inodes = {link.fileno(): os.fstat(link.fileno()).st_ino for link in links}

    def child(_: str) -> None:
        assert all(os.fstat(fd).st_ino != inode for fd, inode in inodes.items())
        assert "fork" in str(expect(Closed, lambda: run(table.get(KEY))))
        expect(Closed, lambda: run(table.watch().begin()))
        expect(Closed, lambda: run(db.status()))
        expect(Closed, lambda: run(lazy.get(KEY)))
        run(db.__aexit__(None, None, None))
        assert asyncio.run(lazy.get(KEY)).value == "value"

    def parent(_: str) -> None:
        assert run(table.get(KEY)).value == "value"

    run_forked(child, parent)
    run(client.close())
    run(db.__aexit__(None, None, None))


def book(client: sync.Client, key: str) -> sync.StrongItem:
    client.strong("ledger").put(key, "taken", if_absent=True)
    return client.strong("ledger").get(key)


def rename(table: sync.StrongTable, key: str) -> None:
    table.put(key, "renamed")


def pool(start_method: str) -> None:
    context = multiprocessing.get_context(start_method)
    with sync.Client(SEEDS, **OPTIONS) as client, context.Pool(1) as workers:
        assert workers.apply(book, (client, KEY)).value == "taken"
        assert expect(Conflict, lambda: workers.apply(book, (client, KEY))).item.value == "taken"
        ledger = client.strong("ledger")
        workers.apply(rename, (ledger, KEY))
        assert ledger.get(KEY).value == "renamed"


def patch(library_name: str) -> Any:
    os.environ["EVENTLET_NO_GREENDNS"] = "yes"  # resolve localhost without a name server
    library = import_module(library_name)
    if library_name == "gevent":
        import_module("gevent.monkey").patch_all()
    else:
        library.monkey_patch()
    return library


def green(library_name: str) -> None:
    library = patch(library_name)
    by_name = SEEDS.replace("127.0.0.1", "localhost")
    tables = [sync.Client(seeds, **OPTIONS).strong("ledger") for seeds in (SEEDS, by_name)]
    key = f"green {KEY}"
    workers = [
        threading.Thread(target=table.update, args=(key, lambda count: (count or 0) + 1))
        for table in tables * 5
    ]
    greenlet, switched_in = import_module("greenlet"), set()

    def record_switch(event: str, pair: tuple) -> None:
        """A loop may yield only in `select`, which hides it from the other greenlets."""
        names = [frame.f_code.co_name for frame, _ in traceback.walk_stack(pair[0].gr_frame)]
        if pair[0].gr_frame and "_run_once" in names and "select" not in names:
            switched_in.add(tuple(names))

    greenlet.settrace(record_switch)
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    greenlet.settrace(None)
    assert not switched_in, switched_in
    assert tables[0].get(key).value == 10
    expect(RuntimeError, asyncio.get_running_loop)
    with library.Timeout(0.01, False):  # fires only if waiting yields to the hub
        next(tables[0].watch())
        raise AssertionError("nothing was written")
    sync_fork()


def green_beside_asyncio(library_name: str) -> None:
    library = patch(library_name)
    table = sync.Client(SEEDS, **OPTIONS).strong("ledger")
    is_waiting = threading.Event()
    may_return = threading.Event()

    def get_state() -> tuple[object, ...]:
        return asyncio.get_running_loop(), asyncio.current_task(), sys.get_asyncgen_hooks()

    async def call_inside() -> None:
        before = get_state()
        table.put(KEY, "tea")  # it connects here, and stays connected
        with sync.connect(SEEDS, **OPTIONS) as db:
            assert db.strong("ledger").get(KEY).value == "tea"
        assert get_state() == before
        await asyncio.create_task(asyncio.sleep(0))  # the loop still runs its own tasks

    async def wait_beside() -> None:
        is_waiting.set()
        may_return.wait()

    with library.Timeout(40):
        asyncio.run(call_inside())
        assert sys.get_asyncgen_hooks() == (None, None)
        other = threading.Thread(target=asyncio.run, args=[wait_beside()])
        other.start()
        is_waiting.wait()
        with table.lock(f"lock {KEY}", ttl="3s"):
            assert table.get(KEY).value == "tea"
            expiry = table.expires_at(f"lock {KEY}")
            while table.expires_at(f"lock {KEY}") == expiry:  # until a task has renewed the lease
                library.sleep(0.1)
        may_return.set()
        other.join()


def interpreter_exit() -> None:
    table = sync.Client(SEEDS, **OPTIONS).table("session")
    table.put(KEY, "atexit")
    atexit.register(lambda: print(table.get(KEY).value, flush=True))

    class Finalized:
        def __del__(self) -> None:
            os.write(1, expect(Closed, lambda: table.get(KEY)).kind.encode())

    globals()["finalized"] = Finalized()


if __name__ == "__main__":
    warnings.filterwarnings("ignore", r"(?s).*(multi-threaded|Eventlet is deprecated)")
    globals()[sys.argv[1]](*sys.argv[2:])
