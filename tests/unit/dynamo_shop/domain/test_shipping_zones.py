"""The most specific shipping zone wins."""

from itertools import permutations

from dynamo_protos.shop.shipping_pb2 import ShippingZone
from dynamo_shop.domain.shipping_zones import find_zone, list_areas, match_countries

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
        assert {address: find_zone(areas, *address) for address in expected} == expected
        matched = match_countries(zones)
        assert (matched["benelux"], len(matched["europe"])) == ({"NL", "LU"}, 24)
