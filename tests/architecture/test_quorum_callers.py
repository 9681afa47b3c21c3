"""No caller decides what a quorum is, and every way to read is in the table of situations."""

import ast
import re
from pathlib import Path

import pytest
from drivers.read_paths import READ_PATHS
from rules import SourceFile, read_sources

pytestmark = pytest.mark.slow

REQUEST_CODE = re.compile(
    r"dynamo_client\.(?!backups|cli)|dynamo\.(coordination|operations|records|replica|transactions)\."
    r"|dynamo_node\.(api|embedded|transactions)\.|dynamo_ddb\."
)
DECISION = re.compile(
    r"rings\.target\b|\.extra\b|\.is_settling\b|count_majority\(|// 2 \+ 1"
    r"|[<>]=? len\(\w+\) // 2|2 \* len\(\w+\) [<>]=? len"
)
NOT_DECISIONS = {
    ("dynamo.coordination.load_meter", "count_majority("): "weighs a vote in the load report",
    ("dynamo.coordination.reads.watch", "rings.target"): "hands a cursor over to the new owners",
    ("dynamo.coordination.state", "rings.target"): "describes the ring to clients",
    ("dynamo.records.sessions", "// 2 + 1"): "halves a token",
    ("dynamo_client._requests.admin", ".is_settling"): "describes a table",
    ("dynamo_client._requests.admin", "rings.target"): "recognizes a membership change",
    ("dynamo_client.database", "rings.target"): "describes the ring",
    ("dynamo_node.api.grpc.tables", ".is_settling"): "describes a table",
}
REPLICA_READS = {"REPLICA_GET", "REPLICA_GETS", "REGISTER_GETS", "ACCEPTOR_STATE_REQUEST"}
READ_CLASSES = {"QuorumRead", "ReplicaRead", "ScatteredRead", "LocalReader"}
NOT_READ_PATHS = {
    "dynamo.coordination.contention": "classifies messages",
    "dynamo.coordination.item_requests": "classifies messages",
    "dynamo.coordination.load_meter": "classifies messages",
    "dynamo.coordination.reads.pages": "merges the responses of a query's quorum",
    "dynamo.coordination.reads.pending_get": "sends the requests of `GetCoordinator`",
    "dynamo.coordination.reads.read_repair": "returns nothing to a caller",
    "dynamo.coordination.reads.sampler": "returns nothing to a caller",
    "dynamo.coordination.writes.keyed_puts": "reads for a write",
    "dynamo.coordination.writes.outcomes": "reads for a write",
    "dynamo.coordination.writes.touch": "reads for a write; test_get_and_touch.py has its cases",
    "dynamo_client._requests.batch.formats": "has the messages of `ScatteredRead`",
    "dynamo_client._requests.expiry": "returns no value; has its own test of the situations",
    "dynamo_client._requests.get": "chooses among the listed paths",
    "dynamo_client._requests.grouped_read": "chooses among the listed paths",
    "dynamo_client.transfer.expiries": "runs a single read unchanged, for an export",
    "dynamo_node.api.console.data.items": "shows each replica separately",
    "dynamo_node.embedded.shared.answers": "has one copy; test_shared_reads.py drops its tables",
    "dynamo_node.embedded.shared.publisher": "returns nothing to a caller",
}


@pytest.fixture(scope="module")
def sources() -> list[SourceFile]:
    return [it for it in read_sources(Path(__file__).parents[2]) if REQUEST_CODE.match(it.module)]


def reads_replicas(source: SourceFile) -> bool:
    """Return whether a module names a replica's read message, or creates or extends a read."""
    if not any(name in source.text for name in REPLICA_READS | READ_CLASSES):
        return False
    used = [node.func for node in source.nodes if isinstance(node, ast.Call)]
    used += [base for node in source.nodes if isinstance(node, ast.ClassDef) for base in node.bases]
    return bool(_list_names(source.nodes) & REPLICA_READS or _list_names(used) & READ_CLASSES)


def _list_names(nodes: list[ast.AST]) -> set[str]:
    return {getattr(node, "id", "") or getattr(node, "attr", "") for node in nodes}


def test_requests_take_their_quorums_from_the_rings(sources: list[SourceFile]) -> None:
    found = [(source.module, text) for source in sources for text in DECISION.findall(source.text)]
    assert sorted(found) == sorted(NOT_DECISIONS), "ask Rings.quorum or Rings.has_plain_quorums"


def test_every_reader_of_replicas_is_in_the_table(sources: list[SourceFile]) -> None:
    listed = {kind.__module__ for it in READ_PATHS.values() for kind, _ in (it.plain, it.strong)}
    found = {source.module for source in sources if reads_replicas(source)}
    assert found - listed == NOT_READ_PATHS.keys(), (
        "add the path to tests/support/drivers/read_paths.py"
    )


def test_violations_are_found() -> None:
    for text in (
        "view.rings.target is None",
        "r + table.extra",
        "n // 2 + 1",
        "got > len(owners) // 2",
    ):
        assert DECISION.search(text)
    for text in "send((kv.REPLICA_GET, 1))", "class Fast(ReplicaRead): ...", "QuorumRead(two)":
        assert reads_replicas(SourceFile("client/dynamo_client/fast.py", text))
