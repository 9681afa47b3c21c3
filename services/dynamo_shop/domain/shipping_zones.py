"""The shipping zone of an address: the most specific one that matches it, in any stored order."""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo_protos.shop.shipping_pb2 import ShippingZone
from dynamo_shop.domain.places import compact, expand_places


class Area(NamedTuple):
    """One postal prefix of a zone, or the whole of a zone that has none."""

    zone: str
    countries: frozenset[str]
    postal_prefix: str


def list_areas(zones: Iterable[ShippingZone]) -> list[Area]:
    """Return longer prefixes first, then fewer countries. Equal areas keep the zones' order."""
    areas = []
    for zone in zones:
        countries = expand_places(zone.countries)
        areas += [
            Area(zone.name, countries, compact(each)) for each in zone.postal_prefixes or [""]
        ]
    return sorted(areas, key=lambda area: (-len(area.postal_prefix), len(area.countries)))


def find_zone(areas: Iterable[Area], country: str | None, postal_code: str) -> str:
    """Return the name of the zone, or "" for none. `areas` is a result of `list_areas`."""
    code = compact(postal_code)
    for area in areas:
        if country in area.countries and code.startswith(area.postal_prefix):
            return area.zone
    return ""


def match_countries(zones: Iterable[ShippingZone]) -> dict[str, set[str]]:
    """Return by zone name the countries in which some address belongs to that zone."""
    matched: dict[str, set[str]] = {}
    taken: dict[str, set[str]] = {}
    for area in list_areas(zones):
        others = taken.setdefault(area.postal_prefix, set())
        matched.setdefault(area.zone, set()).update(area.countries - others)
        others |= area.countries
    return matched
