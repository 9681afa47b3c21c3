"""Products merge field by field, to the same whatever the order of their siblings."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo_client import MSGPACK
from dynamo_shop.catalog.logic import Product
from dynamo_shop.catalog.merging import FIELDS, NOTHING, Stamped, found, joined
from dynamo_shop.domain.money import Money

MUG = Product("p", "Mug", "For tea.", "", Money("USD", 9), ("kitchen",), True, False)
POT = Product("p", "Pot", "", "pot.jpg", Money("EUR", 12), (), False, True)
products = st.sampled_from([MUG, POT])
clocks = st.integers(0, 3)
versions = st.builds(Stamped, products, st.tuples(*[clocks] * len(FIELDS)))


@given(versions, versions, versions)
def test_merging_is_a_join(a: Stamped, b: Stamped, c: Stamped) -> None:
    assert a.merged(a) == a == NOTHING.merged(a)
    assert a.merged(b) == b.merged(a)
    assert a.merged(b).merged(c) == a.merged(b.merged(c))
    assert joined(MSGPACK.decode(MSGPACK.encode([a.as_value(), b.as_value()]))) == a.merged(b)


@given(versions, products, clocks)
def test_a_write_beats_what_it_saw_whatever_its_clock(a: Stamped, said: Product, now: int) -> None:
    assert a.merged(a.replaced(said, now)).product == said


@given(versions, st.permutations(FIELDS), clocks, clocks)
def test_changes_of_different_fields_both_stay(
    base: Stamped, names: list[str], here_ms: int, there_ms: int
) -> None:
    ours, theirs = ({name: getattr(POT, name) for name in part} for part in (names[:3], names[3:6]))
    here = base.replaced(base.product._replace(**ours), here_ms)
    there = base.replaced(base.product._replace(**theirs), there_ms)
    assert found([here.as_value(), there.as_value()]) == base.product._replace(**ours, **theirs)
