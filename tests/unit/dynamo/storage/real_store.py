"""The real engine on real files, next to a dict that says what it must hold."""

import os
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from dynamo.encryption.keyring import Keyring
from dynamo.model.types import ItemKey
from dynamo.ports import RecordStore
from dynamo.storage import DiskFull, EngineOptions, open_engine
from dynamo.storage.offline import read_store
from dynamo.storage.port import ValueFormats, WriteGroup

OPTIONS = EngineOptions(segment_bytes=1 << 17, slice_bytes=1 << 16, disk_reserve_bytes=0)
PLAIN, PACKED = ValueFormats(), ValueFormats(is_finalized=True, splits_states=True)
ALL = (ItemKey(b""), ItemKey(b"\xff" * 8), 1 << 30)


class RealStore:
    def __init__(
        self,
        path: Path,
        options: EngineOptions = OPTIONS,
        formats: ValueFormats = PLAIN,
        keyring: Keyring | None = None,
    ) -> None:
        self.path = path
        self.options = options
        self.model: dict[bytes, bytes] = {}
        self.state = b""
        self.sampled: list[bytes] = []
        self.formats, self.keyring = formats, keyring
        self.engine, _ = open_engine(str(path), options, keyring)
        self.engine.follow_formats(lambda: self.formats)

    def file(self) -> os.stat_result:
        return (self.path / "table" / "data.mdb").stat()

    def write(self, writes: dict[bytes, bytes | None], through: RecordStore | None = None) -> None:
        """Apply and sync the writes, optionally `through` a wrapper. None deletes."""
        store = through or self.engine
        for key, value in writes.items():
            if value is None:
                store.delete(ItemKey(key), None)
                self.model.pop(key, None)
            else:
                store.put(ItemKey(key), value, None)
                self.model[key] = value
        self.state += b"."
        self.engine.put_meta("state", self.state)
        while (group := self.engine.take_group()) is not None:
            self._append(group)
            self.engine.synced(group)

    def _append(self, group: WriteGroup) -> None:
        """Retry as a node does while the log leaves the last free space to a checkpoint."""
        for _ in range(3):
            try:
                return group.run()
            except DiskFull as error:
                if "last free space" not in str(error):
                    raise
            with suppress(DiskFull):
                self.idle(1)
        return group.run()

    def drop(self, prefix: bytes) -> None:
        self.write({key: None for key in self.model if key.startswith(prefix)})

    def checkpoint_steps(self) -> Iterator[None]:
        """Run one checkpoint, pausing before and after each slice."""
        checkpoint = self.engine.begin_checkpoint()
        assert checkpoint is not None
        for step in checkpoint.slices():
            yield
            try:
                step()
            except DiskFull:
                self.engine.checkpoint_failed(checkpoint)
                raise
            yield
        self.engine.checkpointed(checkpoint)

    def checkpoint(self) -> None:
        list(self.checkpoint_steps())

    def idle(self, seconds: int = 15) -> None:
        """Do what a node does in that time without requests."""
        for _ in range(seconds):
            self.engine.check_disk()
            if self.engine.checkpoint_due():
                self.checkpoint()

    def kill(self) -> None:
        """Stop, leaving the files as they are at this moment."""
        image = shutil.copytree(self.path, self.path.with_name("image"))
        self.engine.close()
        shutil.rmtree(self.path)
        image.rename(self.path)

    def reopen(self) -> None:
        """Check the stopped store with the offline reader, then with the engine."""
        with read_store(str(self.path), self.keyring) as offline:
            assert dict(offline.records()) == self.model
            assert offline.findings.problems == []
        self.engine, recovery = open_engine(str(self.path), self.options, self.keyring)
        self.engine.follow_formats(lambda: self.formats)
        assert not recovery.damaged
        assert not (self.path / "table" / "compacting").exists()
        assert not [*self.path.glob("table/before-images-*")]
        self.check()

    def check(self) -> None:
        self.sampled = sorted({*self.sampled[::2], *list(self.model)[::16]})
        for key in map(ItemKey, self.sampled):  # deleted keys too, through the read cache
            expected = self.model.get(key)
            assert self.engine.head(key, 8) == (expected and expected[:8])
            assert self.engine.get(key) == expected
        assert self.engine.scan(*ALL) == sorted(self.model.items())
        assert self.engine.scan_keys(*ALL[:2], 100) == sorted(self.model)[:100]
        assert (self.engine.get_meta("state") or b"") == self.state
