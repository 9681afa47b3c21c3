"""A view decides which registers may be stale as of its own instant."""

from types import SimpleNamespace

from dynamo.model.keys import REGISTERS, item_key, register_key
from dynamo.strong.acceptor import INITIAL_ACCEPTOR
from dynamo.strong.gc.snapshots import PinnedRegisters


def test_a_former_owners_register_stays_blank_after_its_table_is_dropped() -> None:
    key = register_key(item_key(0, 1, b"key", b""))
    store = SimpleNamespace(scan=lambda *_: [(key, b"deleted and collected by its owners")])
    rings = SimpleNamespace(ring=SimpleNamespace(preference_list=lambda *_: ("n1", "n2", "n3")))
    state = SimpleNamespace(me="n4", rings=rings, tables={1: SimpleNamespace(sides=(3, 3))})
    view = PinnedRegisters(store, state, set(), b"")
    state.tables.clear()
    assert view.scan(*REGISTERS, 10) == [(key, INITIAL_ACCEPTOR.encoded())]
