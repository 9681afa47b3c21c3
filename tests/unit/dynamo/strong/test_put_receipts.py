"""Where a proposer records a put, which every other proposer must be able to find."""

from clusters.membership_cluster import N1, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, item

from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import register_key
from dynamo.records.record import operation_id
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import ANY_VERSION, decode_register
from dynamo.strong.slots import Slots


def test_puts_in_slots_leave_receipts_and_no_list_of_ids() -> None:
    cluster = MembershipCluster()
    for number in range(1, 81):
        change = ANY_VERSION, b"v", Slots().take(operation_id(1 << 40 | number << 16, 1, 0))
        put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, KEYS[0], b"", *change)
        assert cluster.ask(N1, put).version == number
    stored = cluster.stores[N1].get(register_key(item(cluster, KEYS[0])))
    register = decode_register(Acceptor.decoded(stored).value)
    assert not register.outcomes
    assert register.receipts
