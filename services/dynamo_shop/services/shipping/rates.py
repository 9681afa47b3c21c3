"""The rate table: shipping options by zone, weight and membership, with delivery estimates."""

import re
from collections.abc import Mapping
from datetime import time, timedelta, tzinfo
from typing import NamedTuple

from dynamo_protos.shop import common_pb2, shipping_pb2
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.orders import STANDARD_SHIPPING
from dynamo_shop.domain.places import find_country
from dynamo_shop.domain.shipping_names import check_name, collect_option_names
from dynamo_shop.domain.shipping_zones import Area, choose_row, find_zones, list_areas
from dynamo_shop.domain.time_zones import convert_time, parse_time_zone

_CUTOFF = re.compile(r"(([01][0-9]|2[0-3]):[0-5][0-9])?")
_YEAR_DAYS = 365


class ZoneRate(NamedTuple):
    row: shipping_pb2.ShippingRate
    cost: Money
    cost_per_kg: Money
    cutoff: time | None

    @property
    def zone(self) -> str:
        return self.row.zone

    def is_late(self, now: time) -> bool:
        return self.cutoff is not None and now >= self.cutoff

    def accepts(self, parcel: shipping_pb2.GetQuoteRequest, now: time) -> bool:
        """Check the weight, membership and cutoff, but not the address."""
        return not (
            0 < self.row.max_weight_grams < parcel.weight_grams
            or (self.row.members_only and not parcel.member)
            or (self.is_late(now) and not self.row.max_days)
        )


class RateTable(NamedTuple):
    areas: tuple[Area, ...]
    rates: tuple[ZoneRate, ...]
    time_zone: tzinfo
    routes: tuple[shipping_pb2.CarrierRoute, ...]
    option_names: Mapping[str, str]

    def quote(
        self, parcel: shipping_pb2.GetQuoteRequest, now_ms: int
    ) -> shipping_pb2.GetQuoteResponse:
        """Price the parcel's option. Raises InvalidArgument or FailedPrecondition."""
        option = parcel.option or STANDARD_SHIPPING
        if (offer := self._offer(option, parcel, now_ms)) is not None:
            return offer
        if option not in self.option_names:
            known = ", ".join(self.option_names)
            raise InvalidArgument(
                "shipping_option", f"unknown shipping option {option[:64]!r}; use one of {known}"
            )
        raise FailedPrecondition(
            "SHIPPING_UNAVAILABLE",
            f"{option} shipping is not offered for this address, weight, customer or time of day; "
            "choose another option",
        )

    def list_options(
        self, parcel: shipping_pb2.GetQuoteRequest, now_ms: int
    ) -> list[shipping_pb2.GetQuoteResponse]:
        offers = [self._offer(option, parcel, now_ms) for option in self.option_names]
        return sorted(filter(None, offers), key=lambda each: (each.cost.units, each.cost.nanos))

    def choose_carrier(self, option: str, address: common_pb2.Address) -> str:
        """Return the carrier's name, which is empty for the default carrier."""
        routes = [route for route in self.routes if route.option in ("", option)]
        route = choose_row(routes, self._find_zones(address))
        return "" if route is None else route.carrier

    def _offer(
        self, option: str, parcel: shipping_pb2.GetQuoteRequest, now_ms: int
    ) -> shipping_pb2.GetQuoteResponse | None:
        if (grams := parcel.weight_grams) < 0:
            raise InvalidArgument("weight_grams", f"weight_grams must not be negative, got {grams}")
        now = convert_time(now_ms, self.time_zone)
        rates = [r for r in self.rates if r.row.option == option and r.accepts(parcel, now.time())]
        rate = choose_row(rates, self._find_zones(parcel.address))
        if rate is None:
            return None
        price = rate.cost + rate.cost_per_kg.times(max(0, (grams - 1) // 1000))
        leaves = now.date() + timedelta(days=rate.is_late(now.time()))
        return shipping_pb2.GetQuoteResponse(
            cost=as_message(price if parcel.lines else price.times(0)),
            option=option,
            option_name=self.option_names[option],
            earliest_date=(leaves + timedelta(days=rate.row.min_days)).isoformat(),
            latest_date=(leaves + timedelta(days=rate.row.max_days)).isoformat(),
        )

    def _find_zones(self, address: common_pb2.Address) -> list[str]:
        return find_zones(self.areas, find_country(address.country), address.postal_code)


def parse_rates(table: shipping_pb2.ShippingRates) -> RateTable:
    for zone in table.zones:
        check_id("zones.name", zone.name)
        check_name("zones.display_name", zone.display_name)
        if not zone.countries:
            raise InvalidArgument("zones.countries", f"zone {zone.name!r} needs a country")
    names = {"", *(zone.name for zone in table.zones)}
    rates = tuple(_parse_rate(row, names, table.rates[0].cost.currency_code) for row in table.rates)
    if not any(rate.row.option == STANDARD_SHIPPING for rate in rates):
        raise InvalidArgument(
            "rates", f"keep at least one rate for {STANDARD_SHIPPING!r}, the default"
        )
    options = {"", *(rate.row.option for rate in rates)}
    for route in table.routes:
        for field, name, known in (("zone", route.zone, names), ("option", route.option, options)):
            if name not in known:
                message = f"unknown {field} {name[:64]!r}; add it to the table first"
                raise InvalidArgument(f"routes.{field}", message)
    areas = tuple(list_areas(table.zones))
    time_zone = parse_time_zone(table.time_zone)
    return RateTable(
        areas, rates, time_zone, tuple(table.routes), collect_option_names(table.rates)
    )


def fill_inheritance(table: shipping_pb2.ShippingRates, stored: shipping_pb2.ShippingRates) -> None:
    """Let new zones inherit by default. A stored zone keeps its value, and thus its prices."""
    before = {zone.name: zone.inherits for zone in stored.zones}
    for zone in table.zones:
        if not zone.HasField("inherits"):
            zone.inherits = before.get(zone.name, True)


def _parse_rate(row: shipping_pb2.ShippingRate, zones: set[str], currency: str) -> ZoneRate:
    check_id("rates.option", row.option)
    check_name("rates.option_name", row.option_name)
    if row.zone not in zones:
        raise InvalidArgument("rates.zone", f"unknown zone {row.zone[:64]!r}; add it to zones")
    if row.max_weight_grams < 0:
        raise InvalidArgument("rates.max_weight_grams", "max_weight_grams must not be negative")
    if not 0 <= row.min_days <= row.max_days <= _YEAR_DAYS:
        raise InvalidArgument(
            "rates.max_days",
            f"days must be in order and 0 to {_YEAR_DAYS}, got {row.min_days} to {row.max_days}",
        )
    if not _CUTOFF.fullmatch(row.cutoff):
        raise InvalidArgument("rates.cutoff", f"cutoff must be HH:MM, got {row.cutoff[:16]!r}")
    per_kg = row.cost_per_kg if row.HasField("cost_per_kg") else as_message(Money(currency, 0))
    return ZoneRate(
        row,
        _parse_cost("rates.cost", row.cost, currency),
        _parse_cost("rates.cost_per_kg", per_kg, currency),
        time.fromisoformat(row.cutoff) if row.cutoff else None,
    )


def _parse_cost(field: str, message: common_pb2.Money, currency: str) -> Money:
    cost = from_message(field, message)
    if cost.currency_code != currency or cost.nanos < 0:
        raise InvalidArgument(
            field, f"{field} must be 0 {currency} or more, got {cost.amount} {cost.currency_code}"
        )
    return cost.rounded()
