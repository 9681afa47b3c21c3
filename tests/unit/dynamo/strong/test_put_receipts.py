"""Where a proposer records a put, which every other proposer must be able to find."""

import pytest
from clusters.membership_cluster import N1, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, item

from dynamo.coordination.state import CoordinatorState
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import register_key
from dynamo.protocol import PROTOCOL_17, PROTOCOL_18
from dynamo.records.record import operation_id
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import ANY_VERSION, decode_register
from dynamo.strong.slots import Slots


@pytest.mark.parametrize(("protocol", "listed"), [(PROTOCOL_17, 80), (PROTOCOL_18, 0)])
def test_puts_stay_in_the_list_of_ids_while_an_older_proposer_may_run(
    protocol: int, listed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = MembershipCluster()
    monkeypatch.setattr(CoordinatorState, "protocol", protocol)
    for number in range(1, 81):
        change = ANY_VERSION, b"v", Slots().take(operation_id(1 << 40 | number << 16, 1, 0))
        put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, KEYS[0], b"", *change)
        assert cluster.ask(N1, put).version == number
    stored = cluster.stores[N1].get(register_key(item(cluster, KEYS[0])))
    register = decode_register(Acceptor.decoded(stored).value)
    assert len(register.outcomes) == listed
    assert bool(register.receipts) == (not listed)
