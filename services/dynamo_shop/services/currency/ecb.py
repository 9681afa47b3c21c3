"""Read the European Central Bank's reference rates, which are units per euro."""

import io
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import copy
from datetime import date, datetime, timedelta
from decimal import Context, Decimal
from typing import NamedTuple
from xml.etree import ElementTree

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.tables import read_table
from dynamo.toolkit.inputs.text import decode_text
from dynamo_protos.shop.currency_pb2 import CurrencySettings, ExchangeRate
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument
from dynamo_shop.domain.money import DECIMALS

FILE_BYTES_MAX = 128 << 10
"""Also when unpacked. The daily files have about 2 KiB, and the one for 90 days 70 KiB."""

_REMEDY = "use the ECB's eurofxref-daily.xml, eurofxref.csv or eurofxref.zip"
_CROSS_RATE = Context(prec=8)
"""More digits than the ECB publishes."""


class ReferenceRates(NamedTuple):
    day: date
    rates: Mapping[str, Decimal]


def read_ecb_file(data: bytes) -> ReferenceRates:
    """Return the rates of the file's latest day. Raises InvalidArgument."""
    try:
        text = _decode(data)
        rows = _read_xml(text) if text.startswith("<") else _read_csv(text)
        days = {_parse_day(day): rates for day, rates in rows}
    except ElementTree.ParseError as error:
        raise _refuse(f"cannot be read ({error})") from None
    except InputError as error:
        raise _refuse(f"cannot be read ({error.problem})") from None
    if not days:
        raise _refuse("has no exchange rates")
    rates = {}
    for code, rate in days[max(days)].items():
        if code in DECIMALS and rate not in ("", "N/A"):  # history files keep withdrawn currencies
            if not re.fullmatch(r"[0-9]{1,6}(\.[0-9]{1,6})?", rate) or float(rate) < 0.001:
                raise _refuse(f"has the rate {rate[:32]!r} for {code}")
            rates[code] = Decimal(rate)
    if not rates:
        raise _refuse("has no exchange rates")
    return ReferenceRates(max(days), rates | {"EUR": Decimal(1)})


def merge_rates(settings: CurrencySettings, file: ReferenceRates, today: date) -> CurrencySettings:
    """Return settings with the file's rates. Raises InvalidArgument or FailedPrecondition."""
    shop = settings.shop_currency_code
    if not shop:
        raise FailedPrecondition("NO_SHOP_CURRENCY", "choose the shop's currency first")
    if shop not in file.rates:
        raise InvalidArgument("file", f"the file has no rate for {shop}; enter the rates by hand")
    if not -1 <= (today - file.day).days <= settings.max_rate_age_days:
        oldest = today - timedelta(days=settings.max_rate_age_days)
        message = f"the file's rates are of {file.day}; use a file from {oldest} to {today}"
        raise InvalidArgument("file", message)
    rates, day = {each.currency_code: each for each in settings.rates}, file.day.isoformat()
    for code, per_euro in file.rates.items():
        if code != shop and (code not in rates or rates[code].date <= day):
            rate = _CROSS_RATE.divide(per_euro, file.rates[shop])
            rates[code] = ExchangeRate(currency_code=code, rate=f"{rate:f}", date=day)
    merged = copy(settings)
    del merged.rates[:]
    merged.rates.extend(rates.values())
    return merged


def _decode(data: bytes) -> str:
    """Raises InputError or InvalidArgument."""
    if len(data) <= FILE_BYTES_MAX:
        with open_source(io.BytesIO(data)) as source:
            data = source.stream.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise _refuse(f"has more than {FILE_BYTES_MAX:,} bytes")
    return decode_text(data, "the ECB file").lstrip()


def _read_xml(text: str) -> Iterator[tuple[str, dict[str, str]]]:
    if "<!DOCTYPE" in text:  # it could define entities that expand without bound
        raise _refuse("has a document type")
    for day in ElementTree.fromstring(text).iterfind(".//{*}Cube[@time]"):
        yield day.attrib["time"], {each.get("currency", ""): each.get("rate", "") for each in day}


def _read_csv(text: str) -> Iterator[tuple[str, dict[str, str]]]:
    with open_source(io.BytesIO(text.encode()), name="the ECB file") as source:
        table = read_table(source, ["Date"])
        for _, cells in table.rows:
            rates = dict(zip(map(str.upper, table.columns), map(str.strip, cells), strict=True))
            day = rates.pop("DATE", "")
            if rates.get(""):  # the ECB ends rows with a comma
                raise _refuse(f"has other columns on {day[:32]!r} than in its header")
            yield day, rates


def _parse_day(text: str) -> date:
    for layout in ("%Y-%m-%d", "%d %B %Y"):
        with suppress(ValueError):
            return datetime.strptime(text, layout).date()
    raise _refuse(f"has the date {text[:32]!r}")


def _refuse(problem: str) -> InvalidArgument:
    return InvalidArgument("file", f"the file {problem}; {_REMEDY}")
