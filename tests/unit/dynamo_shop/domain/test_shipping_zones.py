"""The most specific shipping zone wins."""

from itertools import permutations

from dynamo_protos.shop.shipping_pb2 import ShippingZone
from dynamo_shop.domain.shipping_zones import (
    find_zones,
    list_areas,
    list_hidden_zones,
    match_countries,
)

ZONES = [
    ShippingZone(name="europe", countries=["EU"]),
    ShippingZone(name="benelux", countries=["BE", "NL", "LU"]),
    ShippingZone(name="belgium", countries=["Belgium"]),
    ShippingZone(name="north", countries=["NL"], postal_prefixes=["1", "9"]),
    ShippingZone(name="texel", countries=["NL"], postal_prefixes=["179"]),
]


def test_the_stored_order_of_zones_changes_nothing() -> None:
    expected = {
        ("DE", "10115"): "europe",
        ("NL", "3011 AD"): "benelux",
        ("BE", "1000"): "belgium",
        ("NL", "1012 JS"): "north",
        ("NL", "1791 AA"): "texel",
        ("US", "10001"): "",
    }
    for zones in permutations(ZONES):
        areas = list_areas(zones)
        assert {address: "".join(find_zones(areas, *address)) for address in expected} == expected
        matched = match_countries(zones)
        assert (matched["benelux"], len(matched["europe"])) == ({"NL", "LU"}, 24)


def test_an_address_uses_larger_zones_up_to_one_that_does_not_inherit() -> None:
    zones = [
        ShippingZone(
            name=zone.name,
            countries=zone.countries,
            postal_prefixes=zone.postal_prefixes,
            inherits=zone.name != "benelux",
        )
        for zone in ZONES
    ]
    assert find_zones(list_areas(zones), "NL", "1791 AA") == ["texel", "north", "benelux"]
    hidden = {name: larger for name, larger in list_hidden_zones(zones).items() if larger}
    assert hidden == {"benelux": {"europe"}}
