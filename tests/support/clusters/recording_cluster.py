"""A cluster that records and loses peer messages, for tests of the collection of registers."""

from typing import Any

from clusters.membership_cluster import N1, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER
from dynamo.messages.passes import REGISTER_PASS
from dynamo.messages.strong import ACCEPT_REQUEST, STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.model.keys import REGISTERS
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.in_memory import Envelope

KEY, AGE_MS = KEYS[0], 1000
BLOCKED = b"no response"


class RecordingCluster(MembershipCluster):
    """Keeps all peer messages, and loses those of the kinds in `lost_kinds`.

    The node `behind` stays linked, but gets no value from a round or from anti-entropy.
    """

    def __init__(self, founding: int = 3, **options: Any) -> None:
        self.seen: list[Envelope] = []
        self.lost_kinds: set[int] = set()
        self.behind: NodeId | None = None
        super().__init__(founding, exchange_interval_ms=100, tombstone_age_ms=AGE_MS, **options)

    def receive(self, envelope: Envelope) -> bool:
        self.seen.append(envelope)
        kind = envelope.message[0]
        is_missed = envelope.to == self.behind and kind in (ACCEPT_REQUEST, REGISTER_PASS)
        return is_missed or kind in self.lost_kinds or super().receive(envelope)

    def build_put(
        self, key: bytes, payload: bytes | None, expected: int = ANY_VERSION
    ) -> StrongPut:
        id = self.next_id()
        operation = operation_id(self.now(N1).wall_ms << 16 | id, 1, id)
        return StrongPut(STRONG_PUT, id, 0, 0, LEDGER, key, b"", expected, payload, operation)

    def write(self, key: bytes, payload: bytes | None) -> int:
        return int(self.ask(N1, self.build_put(key, payload)).version)

    def read_everywhere(self, key: bytes) -> set[bytes | None]:
        """Read through each member, with each other member cut off in turn."""
        found, members = set(), self.cores[N1].topology.members
        for absent in members:
            self.partition_network(absent)
            for node in sorted(set(members) - {absent}):
                get = StrongGet(STRONG_GET, self.next_id(), 0, 0, LEDGER, key, b"")
                if self.ask(node, get) is None:
                    self.pass_ms(200)  # a rejected ballot is retried after a pause
                found.add(self.answers[get.id].payload if get.id in self.answers else BLOCKED)
        self.partition_network()
        return found

    def count_registers(self) -> int:
        return sum(len(store.scan(*REGISTERS, 1000)) for store in self.stores.values())

    def collect(self) -> None:
        self.pass_ms(3 * AGE_MS)
        assert self.count_registers() == 0

    def replay(self, kind: int) -> None:
        envelopes = [each for each in self.seen if each.message[0] == kind]
        assert envelopes
        self.wires += envelopes
        self.settle()
