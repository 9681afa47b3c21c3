"""Which addresses a node stores, and which it only tries."""

import pytest

from dynamo.membership.addresses import META_NAME, REPORTS_MAX, Address, AddressBook
from dynamo.model.types import NodeId
from dynamo.storage.memory.engine import MemoryEngine

N2 = NodeId("n2")
CONFIGURED = {N2: ("configured", 1)}


def test_only_a_confirmed_address_is_stored() -> None:
    store = MemoryEngine()
    book = AddressBook(store)
    book.confirm(N2, ("confirmed", 1))
    book.announce(N2, ("announced", 1))
    book.report(N2, ("reported", 1))
    hosts = [host for host, _ in book.candidates(N2, CONFIGURED)]
    assert hosts == ["announced", "confirmed", "configured", "reported"]
    assert book.confirmed == AddressBook(store).confirmed == {N2: ("confirmed", 1)}


@pytest.mark.parametrize("address", [None, ("0.0.0.0", 1), ("::", 1)])
def test_without_a_usable_address_the_configured_one_applies(address: Address | None) -> None:
    book = AddressBook(MemoryEngine())
    book.confirm(N2, ("earlier", 1))
    book.confirm(N2, address)
    assert book.candidates(N2, CONFIGURED) == [CONFIGURED[N2]]


def test_only_the_newest_reports_are_kept() -> None:
    book = AddressBook(MemoryEngine())
    for port in range(1, 101):
        book.report(N2, ("host", port))
    assert book.candidates(N2) == [("host", 100 - age) for age in range(REPORTS_MAX)]


def test_a_former_member_is_forgotten() -> None:
    store = MemoryEngine()
    book = AddressBook(store)
    book.confirm(N2, ("host", 1))
    book.report(N2, ("host", 2))
    book.retain([NodeId("n1")])
    assert book.candidates(N2) == AddressBook(store).candidates(N2) == []


def test_unreadable_stored_addresses_are_ignored() -> None:
    store = MemoryEngine()
    store.put_meta(META_NAME, b"\xc1")
    assert AddressBook(store).confirmed == {}
