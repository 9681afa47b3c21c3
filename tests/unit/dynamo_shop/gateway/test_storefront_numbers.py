"""Every number field reads the same spellings, and none guesses."""

import pytest

from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.storefront.forms import Form


@pytest.mark.parametrize(
    "typed",
    ["1200", "+1200", "1200.", "1200,00", "1 200", "1\u202f200", "1'200", "1,200.0", "1.200,00"],
)
def test_a_spelling_has_one_value_in_every_kind_of_field(typed: str) -> None:
    form = Form([("n", typed), ("p", f"{typed} %")])
    assert (form.parse_integer("n"), form.read_percent("p")) == (1200, "1200")
    assert form.parse_money("n", "JPY") == {"currency_code": "JPY", "amount": "1200"}


@pytest.mark.parametrize(
    ("typed", "number"),
    [(",5", "0.5"), ("1,0825", "1.0825"), ("0,125", "0.125"), ("\u2212\uff13", "-3")],
)
def test_fractions_and_signs(typed: str, number: str) -> None:
    assert Form([("n", typed)]).read_decimal("n") == number


@pytest.mark.parametrize("typed", ["1,200", "1.000", "1,200,5", "1 20", "1e3", ".", "-"])
def test_an_unclear_number_is_refused(typed: str) -> None:
    form = Form([("n", typed)])
    with pytest.raises(HttpError):
        form.parse_integer("n")
    with pytest.raises(HttpError):
        form.parse_money("n", "USD")
