"""Peers detect a rolled-back disk from its boot history, and never suspect an intact one."""

from itertools import count, product

import pytest
from clusters.membership_cluster import N2, MembershipCluster

from dynamo.errors import CorruptData, ProtocolViolation
from dynamo.kernel.handshake import Accepted, Handshake
from dynamo.kernel.node_core import NodeCore
from dynamo.messages.hello import Hello, fit_members, fit_starts
from dynamo.repair.recovery.boot import (
    BOOT_HISTORY,
    IDENTITY,
    Boot,
    DiskState,
    boot,
    read_boot_history,
)
from dynamo.repair.recovery.lineage import ANCESTORS_MAX, merge_ancestors
from dynamo.repair.recovery.rollback_detection import BOOT_HISTORY_MAX
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.wire.handshake import TEXT_MAX, HelloDecoder, encode_hello

CLOCK_MS = count(1_700_000_000_000)


@pytest.fixture
def core() -> NodeCore:
    return MembershipCluster().cores[N2]


def start_peer(core: NodeCore) -> Handshake:
    return Handshake(core, MemoryEngine(), Boot("a", 1, 0, frozenset()), find_link=lambda _: None)


def accepts(peer: Handshake, hello: Hello) -> bool:
    return isinstance(peer.judge(hello, 0.0, is_dialing=False), Accepted)


def start(disk: dict[str, bytes], *, first_release: bool = False) -> Hello:
    """Start a node and return its decoded handshake. The first release ignores the history."""
    history = None if first_release else read_boot_history(disk.get)
    found = DiskState(not disk, True, False, disk.get(IDENTITY), None, False, history)
    started = boot(found, (), True, next(CLOCK_MS))
    meta = started.meta()
    if first_release:
        del meta[BOOT_HISTORY]
    disk.update(meta)
    hello = Hello(
        role="node",
        name="n1",
        cluster=b"cluster",
        durability="fsync",
        incarnation=started.incarnation,
        boot=started.number,
        boot_history=started.history,
    )
    decoded = HelloDecoder().feed(encode_hello(hello))
    assert isinstance(decoded, Hello)
    return decoded


@pytest.mark.parametrize("first_release", [False, True])
@pytest.mark.parametrize("restarts", [0, 1, 5, BOOT_HISTORY_MAX])
def test_a_rollback_is_detected_after_isolated_restarts(
    core: NodeCore, restarts: int, first_release: bool
) -> None:
    disk: dict[str, bytes] = {}
    peer = start_peer(core)
    start(disk, first_release=first_release)
    image = dict(disk)
    assert accepts(peer, start(disk, first_release=first_release))
    for _ in range(restarts):
        start(image)
    hello = start(image)
    assert not accepts(peer, hello)
    assert (peer.find_later_boot(hello) or 0) > hello.boot


@pytest.mark.compiled
@pytest.mark.slow
def test_no_sequence_of_upgrades_and_downgrades_looks_like_a_rollback(core: NodeCore) -> None:
    for releases, meetings in product(product([False, True], repeat=5), repeat=2):
        disk: dict[str, bytes] = {}
        peer = start_peer(core)
        for first_release, meets_peer in zip(releases, meetings, strict=True):
            hello = start(disk, first_release=first_release)
            assert not meets_peer or accepts(peer, hello), (releases, meetings)


def test_the_history_of_a_former_incarnation_is_ignored() -> None:
    disk: dict[str, bytes] = {}
    start(disk)
    del disk[IDENTITY]
    start(disk, first_release=True)
    assert start(disk).boot_history == ()


def test_a_full_history_fits_in_the_handshake(core: NodeCore) -> None:
    disk: dict[str, bytes] = {}
    peer = start_peer(core)
    accepts(peer, start(disk))
    for _ in range(BOOT_HISTORY_MAX + 5):
        hello = start(disk)
    assert len(hello.boot_history) == BOOT_HISTORY_MAX
    assert accepts(peer, hello), "a crash loop is not a rollback"
    text = "x" * TEXT_MAX
    members = fit_members((f"n{number}", ("node.example", 7400)) for number in range(1000))
    largest = hello._replace(name=text, expects=text, address=(text, 7400), members=members)
    starts = fit_starts((f"n{number}", hello.incarnation, hello.boot) for number in range(1000))
    ancestors = merge_ancestors(f"{number:09}" for number in range(1000))
    largest = largest._replace(ancestors=ancestors, witnessed=starts)
    assert len(ancestors) == ANCESTORS_MAX
    assert HelloDecoder().feed(encode_hello(largest)) == largest


def test_a_corrupt_history_is_ignored() -> None:
    def get_meta(name: str) -> bytes:
        raise CorruptData(name)

    assert read_boot_history(get_meta) is None


@pytest.mark.parametrize("history", [7, ("7",), (None,)])
def test_a_malformed_history_is_rejected(history: tuple[int, ...]) -> None:
    with pytest.raises(ProtocolViolation):
        HelloDecoder().feed(encode_hello(start({})._replace(boot_history=history)))
