"""The shipping zones of an address, from the most specific to the largest, in any stored order."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from dynamo_protos.shop.shipping_pb2 import ShippingZone
from dynamo_shop.domain.places import compact, expand_places


class Area(NamedTuple):
    """One postal prefix of a zone, or the whole of a zone that has none."""

    zone: str
    countries: frozenset[str]
    postal_prefix: str
    inherits: bool


class Zoned(Protocol):
    """A rate or a carrier route."""

    @property
    def zone(self) -> str: ...


def list_areas(zones: Iterable[ShippingZone]) -> list[Area]:
    """Return longer prefixes first, then fewer countries. Equal areas keep the zones' order."""
    areas = []
    for zone in zones:
        countries = expand_places(zone.countries)
        areas += [
            Area(zone.name, countries, compact(each), zone.inherits)
            for each in zone.postal_prefixes or [""]
        ]
    return sorted(areas, key=lambda area: (-len(area.postal_prefix), len(area.countries)))


def find_zones(areas: Iterable[Area], country: str | None, postal_code: str) -> list[str]:
    """Return the names of the zones that an address can use. `areas` come from `list_areas`."""
    code = compact(postal_code)
    zones = []
    for area in areas:
        if country in area.countries and code.startswith(area.postal_prefix):
            zones.append(area.zone)
            if not area.inherits:
                break
    return zones


def choose_row[Row: Zoned](rows: Sequence[Row], zones: Iterable[str]) -> Row | None:
    """Take the first of `zones` that has a row, and return the first row for it or for no zone."""
    used = {row.zone for row in rows}
    zone = next((each for each in zones if each in used), "")
    return next((row for row in rows if row.zone in ("", zone)), None)


def list_hidden_zones(zones: Sequence[ShippingZone]) -> dict[str, set[str]]:
    """Return, for each zone that does not inherit, the larger zones that overlap it."""
    areas = list_areas(zones)
    hidden: dict[str, set[str]] = {zone.name: set() for zone in zones}
    for at, area in enumerate(areas):
        if not area.inherits:
            hidden[area.zone].update(
                other.zone
                for other in areas[at + 1 :]
                if other.zone != area.zone
                and area.postal_prefix.startswith(other.postal_prefix)
                and not area.countries.isdisjoint(other.countries)
            )
    return hidden


def match_countries(zones: Iterable[ShippingZone]) -> dict[str, set[str]]:
    """Return by zone name the countries in which some address can use that zone."""
    matched: dict[str, set[str]] = {}
    taken: dict[str, set[str]] = {}
    for area in list_areas(zones):
        others = taken.setdefault(area.postal_prefix, set())
        matched.setdefault(area.zone, set()).update(area.countries - others)
        if not area.inherits:
            others |= area.countries
    return matched
