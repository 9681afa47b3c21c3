"""The shipping rates that apply until staff replace them."""

from dynamo_protos.shop import shipping_pb2
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.orders import STANDARD_SHIPPING


def has_sample_rates(table: shipping_pb2.ShippingRates) -> bool:
    return list(table.rates) == list(build_default_rates().rates)


def build_default_rates() -> shipping_pb2.ShippingRates:
    """Standard shipping costs 8.99 USD for any address and weight."""
    table = shipping_pb2.ShippingRates()
    table.zones.add(name="domestic", countries=["US"], inherits=True)
    for option, zone, max_kg, cost, per_kg, min_days, max_days, cutoff in (
        (STANDARD_SHIPPING, "domestic", 0, "8.99", "0", 3, 5, ""),
        (STANDARD_SHIPPING, "", 0, "8.99", "0", 7, 14, ""),
        ("express", "domestic", 30, "19.99", "2", 1, 2, "16:00"),
        ("express", "", 30, "39.99", "6", 2, 4, "16:00"),
        ("same_day", "domestic", 10, "29.99", "0", 0, 0, "12:00"),
        ("member", "domestic", 30, "0", "0", 2, 2, "16:00"),
    ):
        table.rates.add(
            option=option,
            zone=zone,
            max_weight_grams=max_kg * 1000,
            cost=as_message(Money.of("USD", cost)),
            cost_per_kg=as_message(Money.of("USD", per_kg)),
            min_days=min_days,
            max_days=max_days,
            cutoff=cutoff,
            members_only=option == "member",
        )
    return table
