"""The address fields of a Hello."""

import pytest

from dynamo.errors import ProtocolViolation
from dynamo.messages.hello import fit_members
from dynamo.wire import Hello, HelloDecoder, agree, encode_hello

N1 = Hello("node", "n1", b"c", durability="fsync")


def test_a_large_cluster_with_long_names_fits() -> None:
    members = fit_members((f"{number:063}", ("h" * 253, 65_535)) for number in range(300))
    hello = N1._replace(name="n" * 63, expects="e" * 63, address=("h" * 253, 1), members=members)
    assert len(members) > 10
    assert HelloDecoder().feed(encode_hello(hello)) == hello


@pytest.mark.parametrize(
    ("field", "value"),
    [("address", ("h", 65_536)), ("address", "h:1"), ("members", [("n2", 1)]), ("relay_to", 3)],
)
def test_a_malformed_field_is_refused(field: str, value: object) -> None:
    with pytest.raises(ProtocolViolation, match=field):
        HelloDecoder().feed(encode_hello(N1._replace(**{field: value})))


def test_both_sides_refuse_a_dial_that_reached_another_node() -> None:
    dialer, acceptor = N1._replace(expects="n2"), N1._replace(name="n3")
    for sides in ((dialer, acceptor), (acceptor, dialer)):
        with pytest.raises(ProtocolViolation, match="not n2"):
            agree(*sides)
