"""Read a row's regular price and its sale. A price that has two readings is a BadRow."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import NamedTuple

from dynamo.inputs.dates import detect_day_first, parse_datetime
from dynamo.inputs.numbers import parse_decimal
from dynamo_shop.domain.money import Money
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import Columns
from dynamo_shop.tools.importer.contents import ReadOptions
from dynamo_shop.tools.importer.rows import BadRow, Row

_DATES = ("sale start", "sale end", "created", "updated")
_OFFSET = re.compile(r":\d\d(\.\d+)?\s*(Z|UTC|[-+]\d\d(:?\d\d)?)$")


class Prices(NamedTuple):
    current: Money
    changes: tuple[tuple[int, Money], ...] = ()
    """The time in Unix ms and the new price, for each future start or end of the sale."""
    regular: Money | None = None
    """Only with a running or future sale."""


class PriceParser:
    def __init__(
        self,
        columns: Columns,
        rows: Iterable[Mapping[str, str]],
        separator: str,
        options: ReadOptions,
    ) -> None:
        self._columns, self._separator, self._options = columns, separator, options
        self._now = options.now or datetime.now(UTC)
        dated = rows if columns.titles.keys() & _DATES else ()
        self._day_first = detect_day_first(row.get(name) for row in dated for name in _DATES)
        self.has_assumed_currency = False

    def parse(self, row: Row, currency: str | None) -> Prices:
        """`currency` applies if neither the row nor the column's title names one."""
        if "price" not in row.cells:
            if "sale price" not in row.cells or row.cells.keys() & {*_DATES[:2], "sale period"}:
                raise BadRow("price", "the price is empty")
            return Prices(self._parse_money(row, "sale price", currency))
        regular = self._parse_money(row, "price", currency)
        if not row.cells.keys() & {"sale price", "discount", "discount percent"}:
            return Prices(regular, regular=self._parse_compare_price(row, regular))
        start, end = self._parse_period(row)
        if (end and end <= self._now) or (sale := self._parse_sale(row, regular)) is None:
            return Prices(regular)
        if start and end and end <= start:
            field = "sale period" if "sale period" in row.cells else "sale end"
            raise BadRow(field, "the sale ends before it starts")
        ending = ((round(end.timestamp() * 1000), regular),) if end else ()
        if start and start > self._now:
            return Prices(regular, ((round(start.timestamp() * 1000), sale), *ending), regular)
        return Prices(sale, ending, regular)

    def _parse_compare_price(self, row: Row, price: Money) -> Money | None:
        """Shopify shows it only above the price. Nobody pays it, so an unclear one is left out."""
        if "compare price" in row.cells:
            with suppress(BadRow):
                before = self._parse_money(row, "compare price", price.currency_code)
                if before.currency_code == price.currency_code and before.nanos > price.nanos:
                    return before
        return None

    def _parse_money(self, row: Row, field: str, currency: str | None) -> Money:
        units = self._columns.units
        unit = units.get(field) or units.get("price", "")
        in_title = {"currency": unit} if len(unit) in (1, 3) and unit != "net" else {}
        named = Row(row.line, in_title | row.cells).parse("currency", cells.parse_currency)
        if not (named or currency or re.search(r"[^\d\s.,']", row.cells[field])):
            self.has_assumed_currency = True
        code = named or currency or self._options.shop_currency or "USD"
        price = row.parse(field, cells.parse_price, code, self._separator)
        assert price is not None, "the cell is filled"
        return price

    def _parse_sale(self, row: Row, regular: Money) -> Money | None:
        if "sale price" not in row.cells:
            return self._apply_discount(row, regular)
        sale, text = (
            self._parse_money(row, "sale price", regular.currency_code),
            row.cells["sale price"],
        )
        if sale.currency_code != regular.currency_code:
            raise BadRow(
                "sale price", f"{text!r} is not in {regular.currency_code}, as the price is"
            )
        if not sale.nanos and regular.nanos:
            raise BadRow(
                "sale price", f"{text!r} may mean free or no sale; empty it, or set the price to 0"
            )
        if sale.nanos > regular.nanos and self._columns.platform not in ("woocommerce", "magento"):
            raise BadRow("sale price", f"{text!r} is above the regular price; correct one of them")
        return sale if sale.nanos < regular.nanos else None

    def _apply_discount(self, row: Row, regular: Money) -> Money | None:
        """PrestaShop prefers the amount to the percentage, and the amount includes tax."""
        field, off = "discount", Decimal(0)
        if field in row.cells:
            off = self._parse_money(row, field, regular.currency_code).amount
        if off and self._columns.tax == "excluded" and row.cells.get("tax rule", "0") != "0":
            problem = "the discount includes tax, but the price does not; give a percentage"
            raise BadRow(field, problem)
        if not off:
            field = "discount percent"
            percent = row.parse(
                field, lambda text: parse_decimal(text.rstrip("% "), self._separator)
            )
            off = regular.amount * (percent or 0) / 100
        if off and not 0 < off < regular.amount:
            raise BadRow(field, f"{row.cells[field]!r} is negative or leaves no price")
        return Money.of(regular.currency_code, regular.amount - off).rounded() if off else None

    def _parse_period(self, row: Row) -> tuple[datetime | None, datetime | None]:
        if period := row.parse("sale period", self._parse_interval):
            return period
        # PrestaShop's discounts end when their last date begins.
        includes_day = self._columns.platform != "prestashop"
        start = row.parse("sale start", self._parse_moment, False)
        return start, row.parse("sale end", self._parse_moment, includes_day)

    def _parse_interval(self, text: str) -> tuple[datetime | None, datetime | None]:
        if text.count("/") != 1:
            raise ValueError(f"{text!r} is not a period; write it like 2030-01-01/2030-01-31")
        start, end = map(str.strip, text.split("/"))
        return self._parse_moment(start, False), self._parse_moment(end, True)

    def _parse_moment(self, text: str, includes_day: bool) -> datetime | None:
        if text.startswith("0000-00-00"):
            return None
        moment = parse_datetime(text, self._day_first)
        if _OFFSET.search(text):
            return moment.replace(tzinfo=UTC)
        if includes_day and moment.time() == time() and moment.year < datetime.max.year:
            moment += timedelta(days=1)
        return moment.replace(tzinfo=self._options.timezone or UTC)
