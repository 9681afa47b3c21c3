"""One connection's use of a shared store.

Invariant: a client never holds a lock or a file of the store, so it cannot stall the others. One
that finds no node starts a process for it. Requests are retried as in any restart of a node.
"""

import asyncio
import os
import socket
from collections import deque
from contextlib import suppress
from pathlib import Path

from dynamo.encryption.errors import KeyUnavailable
from dynamo.errors import CorruptData, DynamoError, InvalidRequest, StorageFailed
from dynamo.storage.files import DirectoryInUse, DiskFull
from dynamo.wire.embedded import Attachment, Lease
from dynamo_node.embedded.directory import make_private
from dynamo_node.embedded.logs import send_to_application
from dynamo_node.embedded.shared import control
from dynamo_node.embedded.shared.answers import FORMAT, AnswerReader
from dynamo_node.embedded.shared.connection import (
    ControlConnection,
    close_descriptors,
    drop_at_fork,
)
from dynamo_node.embedded.shared.exiting import leave_at_exit
from dynamo_node.embedded.shared.launch import launch_node
from dynamo_node.embedded.shared.sockets import CONTROL_SOCKET, SOCKET, connect_to, is_suspended
from dynamo_node.local.cluster_directory import LOCK, ClusterDirectory

POLL_S = 0.01
OPEN_WAIT_S = 120.0
"""How long a client waits for a node, which may have to recover from a crash."""
RESTART_PAUSE_S = 1.0
"""How long a client waits before it replaces a node that has failed."""
OUTPUT_LINES = 5
_ERROR_TYPES: list[type[DynamoError]] = [
    CorruptData,
    DirectoryInUse,
    DiskFull,
    InvalidRequest,
    StorageFailed,
    KeyUnavailable,
    *KeyUnavailable.__subclasses__(),
]
_ERRORS = {each.__name__: each for each in _ERROR_TYPES}


class SharedAttachment(Lease):
    """Keeps a node running within its context, or for longer as a lease.

    The last client to leave waits for the node's end.
    """

    def __init__(self, directory: Path, partitions: int) -> None:
        self.directory, self._partitions, self.pid = directory, partitions, os.getpid()
        self._control: ControlConnection | None = None
        self._dialed, self._has_left = asyncio.Event(), False
        self._failure: DynamoError | None = None
        self._answers: AnswerReader | None = None
        self._store_id: str | None = None
        self.is_lease = False

    async def __aenter__(self) -> Attachment:
        self._loop = asyncio.get_running_loop()
        await self._join(may_create=True)
        self._keeper = self._loop.create_task(self._keep_joined(), name="shared store")
        leave_at_exit(self)
        return Attachment(
            self._open_socket, lambda: self._answers, is_shared=True, take_lease=self._take_lease
        )

    async def __aexit__(self, *_: object) -> None:
        self._keeper.cancel()
        try:
            await asyncio.wait([self._keeper])
        except BaseException:
            self.release()
            raise
        if not self.is_lease:
            await self.close()

    async def close(self) -> None:
        try:
            self.leave()
            if self.pid == os.getpid() and not is_suspended(self.directory):
                async with asyncio.timeout(control.STOP_WAIT_S):
                    await self._follow()
        except TimeoutError:
            self._log("warning", "the process of the embedded store has not confirmed the close")
        except DynamoError as error:
            self._log("error", "the embedded store failed", reason=str(error))
        finally:
            self._disconnect()

    def release(self) -> None:
        self.leave()
        self._disconnect()

    def leave(self) -> None:
        """Let the node stop, and start no other. Any thread may call it."""
        self._has_left = True
        if (connection := self._control) is not None and self.pid == os.getpid():
            if (answers := self._answers) is not None:
                answers.report()
            connection.leave()

    def _take_lease(self) -> Lease:
        self.is_lease = True
        return self

    def _disconnect(self) -> None:
        self._answers = None
        if (connection := self._control) is not None:
            self._control = None
            connection.close()

    def _open_socket(self) -> socket.socket:
        with suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._dialed.set)
        if (connected := connect_to(self.directory / SOCKET)) is not None:
            if (answers := self._answers) is not None:
                answers.expire_check()
            return connected
        if self._has_left:
            raise OSError("the embedded store was closed; open it again")
        if self._failure is not None:
            raise OSError(f"the embedded store has failed: {self._failure}")
        raise ConnectionError("the embedded store is restarting")

    async def _keep_joined(self) -> None:
        while True:
            try:
                await self._follow()
                await self._dialed.wait()  # A node is started only for a client that needs one.
                self._dialed.clear()
                if self._has_left or self.pid != os.getpid():
                    return
                await self._join(may_create=False)
                self._failure = None
            except DynamoError as error:
                if str(error) != str(self._failure):
                    self._log("error", "the embedded store failed", reason=str(error))
                self._failure = error
                await asyncio.sleep(RESTART_PAUSE_S)

    async def _follow(self) -> None:
        """Wait for the end of the control connection, if there is one. Raises DynamoError."""
        if self._control is None:
            return
        failure, is_expected = None, False
        while (notice := await self._control.receive()) is not None:
            is_expected |= notice["kind"] == control.STOPPING
            if notice["kind"] == control.FAILED:
                failure = self._build_error(notice)
        self._disconnect()
        if failure is not None:
            raise failure
        if not (is_expected or self._has_left) and self.pid == os.getpid():
            self._log("warning", "the process of the embedded store was killed; restarting it")

    async def _join(self, *, may_create: bool) -> None:
        """Wait until a node serves this client. Raises DynamoError."""
        directory, is_joined = ClusterDirectory(self.directory), False
        try:
            if may_create:
                make_private(directory)
            async with asyncio.timeout(OPEN_WAIT_S):
                while not is_joined:
                    if not (may_create or directory.config_file.exists()):
                        raise OSError("it was deleted or moved; open the store again")
                    if not (is_joined := await self._try_joining()):
                        self._disconnect()
                        await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise DirectoryInUse(
                f"the process that holds {self.directory} has not answered in {OPEN_WAIT_S:.0f} s; "
                "try again, or end it"
            ) from None
        except OSError as error:
            raise StorageFailed(f"cannot use {self.directory}: {error}") from error
        finally:
            if not is_joined:
                self._disconnect()

    async def _try_joining(self) -> bool:
        """If another client's node fails to start, this one tries too, and raises that error."""
        if (connected := connect_to(self.directory / CONTROL_SOCKET)) is None:
            return await self._start_node()
        self._control = ControlConnection(connected)
        while (notice := await self._control.receive()) is not None:
            if notice["kind"] == control.READY:
                self._open_answers(notice, self._control.descriptors)
                return True
        return False

    def _open_answers(self, ready: control.Notice, descriptors: list[int]) -> None:
        """Map the node's answers if the format and the store match, and close the descriptors."""
        if ready.get("format") == FORMAT and len(descriptors) == 2:
            self._store_id = self._store_id or ready["store"]
            if self._store_id == ready["store"]:  # Another store has other tables for the same ids.
                memory, reports = descriptors
                with suppress(OSError):
                    lock_file = self.directory / LOCK
                    self._answers = AnswerReader(memory, reports, lock_file, ready["lock"])
        close_descriptors(descriptors)

    async def _start_node(self) -> bool:
        ours, theirs = socket.socketpair()
        with theirs:
            drop_at_fork(theirs)
            self._control = ControlConnection(ours)
            launcher = launch_node(self.directory, self._partitions, theirs)
        failure, output = None, deque[str](maxlen=OUTPUT_LINES)
        try:
            while (notice := await self._control.receive()) is not None:
                match notice["kind"]:
                    case control.READY:
                        self._open_answers(notice, self._control.descriptors)
                        return True
                    case control.REDUNDANT | control.STOPPING:
                        return False
                    case control.FAILED:
                        failure = self._build_error(notice)
                    case control.OUTPUT:
                        output.append(notice["text"])
        finally:
            if launcher is not None:
                launcher.kill()  # It has exited, unless this task was cancelled early.
                launcher.wait()
        cause = "\n".join(output) or "it was killed"
        raise failure or StorageFailed(f"the process for {self.directory} did not start: {cause}")

    def _build_error(self, notice: control.Notice) -> DynamoError:
        for name in notice["types"]:
            if name in _ERRORS:
                return _ERRORS[name](notice["message"])
        return StorageFailed(f"cannot use {self.directory}: {notice['message']}")

    def _log(self, method: str, event: str, **fields: str) -> None:
        send_to_application(method, {"event": event, "data": str(self.directory), **fields})
