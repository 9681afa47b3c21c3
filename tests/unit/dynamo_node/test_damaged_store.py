"""Damage beyond single records quarantines the store at the next start."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.config import ClusterConfig, builtin
from dynamo.errors import CorruptData
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE
from dynamo.messages.kv import PUT, Put, PutResponse
from dynamo.messages.strong import STRONG_PUT, StrongPut, StrongResponse
from dynamo.model.types import TableId
from dynamo.records.record import operation_id
from dynamo.storage.engine import LogEngine
from dynamo.storage.files import OsFiles
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.checkpoint import _state_name
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.port import Items
from dynamo.strong.promises import FENCE
from dynamo.toolkit.process.ports import reserve_port
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.engines import SUSPECT_MARKER, open_store
from dynamo_node.runtime.node import Node

SMALL = EngineOptions(
    memory_bytes_max=60_000, segment_bytes=1 << 16, log_bytes_max=1 << 18, disk_reserve_bytes=0
)


class DamagedTable:
    """Wraps the real table, which may be compiled, and reports corruption on demand."""

    def __init__(self, path: str) -> None:
        self.damaged = False
        self._real = real = LmdbTable(path)
        self.get, self.scan, self.get_meta = real.get, real.scan, real.get_meta
        self.refresh, self.close = real.refresh, real.close
        self.start_packing, self.split_meta = real.start_packing, real.split_meta

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        if items and self.damaged:
            raise CorruptData("MDB_CORRUPTED: Located page was wrong type")
        self._real.write(items, meta)


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    base = builtin(1, str(tmp_path), id="ab" * 8)
    node = replace(base.nodes[0], port=reserve_port(), data=str(tmp_path / "n1"))
    return replace(base, nodes=(node,))


async def put(node: Node, number: int) -> None:
    operation = operation_id(1 << 16, 1, number)
    key = b"key %d" % number
    message = Put(PUT, 0, 0, 0, TableId(1), key, b"", None, bytes(4000), operation, 0)
    assert isinstance(await node.call(message, 30_000), PutResponse)


@pytest.mark.slow
@pytest.mark.parametrize("is_real", [True, False])
async def test_reported_damage_quarantines_only_if_verified(
    config: ClusterConfig, is_real: bool
) -> None:
    root = Path(config.nodes[0].data)
    files = OsFiles(str(root))
    table = DamagedTable(f"{root}/table")
    engine = LogEngine(files, table, SMALL)
    async with running_node(config, "n1", bootstrap=True, engine=engine) as node:
        await put(node, 0)
        table.damaged = True
        number = 0
        async with asyncio.timeout(60):
            while not node.failed.done():
                number += 1
                await asyncio.wait(
                    [node.failed, asyncio.ensure_future(put(node, number))],
                    return_when=asyncio.FIRST_COMPLETED,
                )
        with pytest.raises(CorruptData, match="wrong type"):
            node.failed.result()
    assert "wrong type" in (root / SUSPECT_MARKER).read_text()
    if is_real:
        damaged = LmdbTable(f"{root}/table")
        damaged.write([(b"key", b"wrong checksum")], {})
        damaged.close()
    opened, recovery = open_store(config.nodes[0])
    assert (opened.get_meta(EPOCH_STATE) is None) == is_real
    opened.put_meta("identity", b"as every start writes it")
    opened.close_clean()
    assert (recovery.damaged, recovery.fresh) == (is_real, False)
    assert (root / "damaged-1" / "table" / "data.mdb").exists() == is_real
    assert (root / "damaged-1" / SUSPECT_MARKER).exists() == is_real
    opened, recovery = open_store(config.nodes[0])
    opened.close()
    assert not recovery.damaged, "once is enough"


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("name", [FENCE, EPOCH_STATE])
async def test_corrupt_metadata_starts_a_new_incarnation(
    config: ClusterConfig, name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    root = Path(config.nodes[0].data)
    async with running_node(config, "n1", bootstrap=True) as node:
        before = node.hello(None).incarnation
        operation = operation_id(1 << 16, 1, 1)
        change = StrongPut(STRONG_PUT, 0, 0, 0, TableId(8), b"k", b"", -1, b"v", operation)
        assert isinstance(await node.call(change, 30_000), StrongResponse)
    table = LmdbTable(f"{root}/table")
    table.write([], {_state_name(name): b"damaged"})
    table.close()
    async with running_node(config, "n1", bootstrap=False) as node:
        assert node.hello(None).incarnation > before, "another life, without the votes of this one"
    assert name in (root / "damaged-1" / SUSPECT_MARKER).read_text()
    assert "store quarantined; rebuilding" in capsys.readouterr().out
