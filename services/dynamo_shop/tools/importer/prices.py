"""Read a row's regular price and its sale. A price that has two readings is a BadRow."""

import re
from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from typing import NamedTuple

from dynamo.toolkit.inputs.dates import detect_day_first, parse_zoned_datetime
from dynamo.toolkit.inputs.numbers import parse_decimal
from dynamo_protos.shop.catalog_pb2 import StoredProduct
from dynamo_shop.domain.money import Money, from_message
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import SOURCES, Columns
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.rows import BadRow, Row

PERIOD = ("sale start", "sale end", "sale period")
_SALE = SOURCES["sale"]
_DATES = ("sale start", "sale end", "created", "updated")
_NAMED_OFFSET = re.compile(r"(?:GMT|UTC)\s*(?=[-+]\d)")
"""dateutil reverses the sign of `GMT+2`, as POSIX does."""
_EXPLAINED_OFFSET = re.compile(r"(:\d\d\s*[-+]\d\d:?\d\d) \(?[A-Za-z ]+\)?$")
"""As in `14:43 +0100 (CET)`."""
_ZONE_NAME = re.compile(
    r"(?:\d:\d\d|\d ?[AaPp][Mm]).*?(?<![A-Za-z])"
    r"(?!(?:[AP]M|UTC|GMT|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)\b)([A-Z]{2,5})\b"
)
"""Names such as CST and IST stand for several offsets."""


class Prices(NamedTuple):
    current: Money
    changes: tuple[tuple[int, Money], ...] = ()
    """The time in Unix ms and the new price, for each future start or end of the sale."""
    regular: Money | None = None
    """Only with a running or future sale."""

    @property
    def listed(self) -> Money:
        """The price without a sale."""
        return max(self.current, self.regular or self.current)

    @property
    def has_sale(self) -> bool:
        return bool(self.changes) or self.current != self.listed

    def find_sale(self) -> tuple[Money | None, datetime | None, datetime | None]:
        """Return the price, start and end of the running or next sale."""
        steps = [(None, self.current), *((to_datetime(ms), p) for ms, p in self.changes)]
        at = next((at for at, (_, price) in enumerate(steps) if price < self.listed), len(steps))
        (start, sale), (end, _) = [*steps[at:], (None, None), (None, None)][:2]
        return sale, start, end


def read_prices(stored: StoredProduct) -> Prices:
    product = stored.product
    return Prices(
        from_message("price", product.price),
        tuple((p.at_ms, from_message("price", p.price)) for p in stored.scheduled_prices),
        from_message("price", product.regular_price) if product.HasField("regular_price") else None,
    )


class PriceParser:
    def __init__(
        self,
        columns: Columns,
        rows: Iterable[Mapping[str, str]],
        separator: str,
        currency: str | None,
        options: ReadOptions,
    ) -> None:
        """`currency` applies if neither a row nor the column's title names one."""
        self._currency = currency
        self._columns, self._separator, self._options = columns, separator, options
        self._now = options.now or datetime.now(UTC)
        dated = rows if columns.titles.keys() & _DATES else ()
        self._day_first = detect_day_first(row.get(name) for row in dated for name in _DATES)
        self.has_assumed_currency = False

    def parse(self, row: Row) -> Prices:
        """Return the prices of a new product."""
        if "price" not in row.cells:
            if "sale price" not in row.cells or row.cells.keys() & PERIOD:
                raise BadRow("price", "the price is empty")
            return Prices(self._parse_money(row, "sale price", self._currency))
        regular = self._parse_money(row, "price", self._currency)
        if not row.cells.keys() & _SALE:
            return Prices(regular, regular=self._parse_compare_price(row, regular))
        return self._schedule(row, regular, None, *self._parse_period(row))

    def has_local_date(self, row: Row) -> bool:
        """Return whether the row's sale has a start or end without an offset, or an invalid one."""
        texts = [row.cells[field] for field in ("sale start", "sale end") if field in row.cells]
        if "sale period" in row.cells:
            texts += row.cells["sale period"].split("/")
        try:
            return not all(self._parse_written_moment(text.strip()).tzinfo for text in texts)
        except ValueError:
            return True

    def list_changes(self, row: Row) -> tuple[tuple[int, Money], ...]:
        return self.parse(row).changes if row.cells.keys() & PERIOD else ()

    def update(self, row: Row, old: Prices, stated: Set[str], is_compared: bool) -> Prices:
        """Apply the `stated` fields. `is_compared` says that `old` has a compare-at price."""
        price = None
        if "price" in stated:
            is_filled = "price" in row.cells
            price = self._parse_own(row, "price" if is_filled else "sale price", old.current)
            if not is_filled:
                return Prices(price)
        only_compares = "compare price" in row.cells and not row.cells.keys() & _SALE
        if stated & {*_SALE, *PERIOD} and not only_compares:
            return self._update_sale(row, old, price or old.listed, stated)
        if "compare price" in row.cells or ("compare price" in stated and not old.changes):
            price = price or old.current
            return Prices(price, regular=self._parse_compare_price(row, price))
        if price is None or (price == old.current and not old.changes):
            return old
        is_selling = is_compared or (self._columns.platform == "shopify" and price != old.listed)
        if not old.has_sale or (is_selling and not old.changes):
            is_reduced = old.has_sale and price.currency_code == old.listed.currency_code
            return Prices(price, regular=old.listed if is_reduced and price < old.listed else None)
        if price == old.listed:
            return old
        for sale in {old.current, *dict(old.changes).values()}:
            if sale < old.listed:
                _check_kept_sale(sale, price)
        current, *future = (
            price if each == old.listed else each
            for each in (old.current, *dict(old.changes).values())
        )
        changes = tuple(zip(dict(old.changes), future, strict=True))
        return Prices(current, changes, old.regular and price)

    def _update_sale(self, row: Row, old: Prices, regular: Money, stated: Set[str]) -> Prices:
        """A sale's price, start and end each stay unless they are stated."""
        sale, start, end = old.find_sale()
        if stated & {*_SALE}:
            if not row.cells.keys() & _SALE:
                return Prices(regular, regular=self._parse_compare_price(row, regular))
            if "sale price" in row.cells and "price" not in stated:
                self._parse_own(row, "sale price", regular)
            sale = None
        elif sale is None:
            return old if regular == old.listed else Prices(regular)
        else:
            _check_kept_sale(sale, regular)
        period = self._parse_period(row)
        start = period[0] if stated & {"sale start", "sale period"} else start
        end = period[1] if stated & {"sale end", "sale period"} else end
        return self._schedule(row, regular, sale, start, end)

    def _schedule(
        self,
        row: Row,
        regular: Money,
        sale: Money | None,
        start: datetime | None,
        end: datetime | None,
    ) -> Prices:
        """Without a `sale`, the row has it."""
        if (end and end <= self._now) or not (sale := sale or self._parse_sale(row, regular)):
            return Prices(regular)
        if start and end and end <= start:
            field = "sale period" if "sale period" in row.cells else "sale end"
            raise BadRow(field, "the sale ends before it starts")
        ending = ((round(end.timestamp() * 1000), regular),) if end else ()
        if start and start > self._now:
            return Prices(regular, ((round(start.timestamp() * 1000), sale), *ending), regular)
        return Prices(sale, ending, regular)

    def _parse_own(self, row: Row, field: str, old: Money) -> Money:
        """A product changes its currency only if the row or the user names the new one."""
        if not self._currency and self._parse_money(row, field, old.currency_code) != (
            assumed := self._parse_money(row, field, None)
        ):
            problem = f"the product's price is in {old.currency_code}, not {assumed.currency_code}"
            raise BadRow(field, f"{problem}; add a `currency` column or pass --currency")
        return self._parse_money(row, field, self._currency)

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
        if not off:
            return None
        if not 0 < off < regular.amount or not _reduce(regular, off).nanos:
            raise BadRow(field, f"{row.cells[field]!r} is negative or leaves no price")
        return _reduce(regular, off)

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
        moment = self._parse_written_moment(text)
        if moment.tzinfo:
            return moment
        if includes_day and moment.time() == time() and moment.year < datetime.max.year:
            moment += timedelta(days=1)
        return moment.replace(tzinfo=self._options.timezone or self._options.shop_time_zone)

    def _parse_written_moment(self, text: str) -> datetime:
        """The result is naive unless the text has an offset or is a Unix time."""
        text = _EXPLAINED_OFFSET.sub(r"\1", _NAMED_OFFSET.sub("", text))
        if zone := _ZONE_NAME.search(text[:100]):
            raise ValueError(f"the time zone {zone[1]} is ambiguous; write an offset, as in +01:00")
        return parse_zoned_datetime(text, self._day_first)


def _reduce(price: Money, off: Decimal) -> Money:
    return Money.of(price.currency_code, price.amount - off).rounded()


def _check_kept_sale(sale: Money, regular: Money) -> None:
    if sale.currency_code != regular.currency_code or sale >= regular:
        problem = f"it is not above the sale price of {sale.rounded().amount} {sale.currency_code}"
        raise BadRow("price", f"{problem}; add a `sale price` column to change or end the sale")


def to_datetime(at_ms: int) -> datetime:
    last = datetime.max.replace(tzinfo=UTC, microsecond=0)
    return datetime.fromtimestamp(min(at_ms / 1000, last.timestamp()), UTC)
