"""The source has no code for a protocol below the floor, which is the last release's."""

from dynamo import protocol


def test_no_gate_is_always_true() -> None:
    gates = {name: value for name, value in vars(protocol).items() if name.startswith("V_")}
    assert [name for name, version in gates.items() if version <= protocol.PROTOCOL_MIN] == []
    assert max(gates.values(), default=0) <= protocol.PROTOCOL_MAX
