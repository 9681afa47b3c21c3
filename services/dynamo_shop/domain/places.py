"""Compare the free-text parts of addresses with tax tables, zones and promotions."""

from collections.abc import Iterable
from functools import cache

from babel import Locale

from dynamo_shop.domain.errors import InvalidArgument

EU_MEMBERS = frozenset(
    "AT BE BG CY CZ DE DK EE ES FI FR GR HR HU IE IT LT LU LV MT NL PL PT RO SE SI SK".split()  # noqa: SIM905
)

_ENGLISH = Locale("en")
_NOT_COUNTRIES = ("EU", "EZ", "QO", "UN", "XA", "XB", "ZZ")
"""Territories of the locale data that no address has."""
_ALIASES = {
    "uk": "GB",
    "great britain": "GB",
    "england": "GB",
    "scotland": "GB",
    "wales": "GB",
    "northern ireland": "GB",
    "usa": "US",
    "united states of america": "US",
    "eire": "IE",
    "turkey": "TR",
    "czech republic": "CZ",
}


def find_country(text: str) -> str | None:
    """Return the ISO 3166 code for a two-letter code or an English name, ignoring case."""
    code = _codes_by_name().get(_normalize(text))
    return None if code in _NOT_COUNTRIES else code


def parse_country(field: str, text: str) -> str:
    """Like `find_country`, but raises InvalidArgument."""
    if (code := find_country(text)) is None:
        raise InvalidArgument(
            field, f"unknown country {text[:64]!r}; use an ISO 3166 code such as DE"
        )
    return code


def expand_places(texts: Iterable[str]) -> frozenset[str]:
    """Return the countries that a condition covers. `EU` stands for its members.

    Any other text covers none: stored conditions may name a region such as the Eurozone.
    """
    codes = {_codes_by_name().get(_normalize(text), "ZZ") for text in texts}
    return frozenset(codes.union(EU_MEMBERS if "EU" in codes else ()).difference(_NOT_COUNTRIES))


def check_places(field: str, texts: Iterable[str]) -> None:
    """Raise InvalidArgument unless each text covers a country."""
    for text in texts:
        if not expand_places([text]):
            parse_country(field, text)


def name_place(text: str) -> str:
    """Return the English name of a country or region, or else the text."""
    code = _codes_by_name().get(_normalize(text))
    return name_country(code) if code else text


def list_country_names() -> list[str]:
    return sorted(map(name_country, expand_places(_codes_by_name())))


def name_country(code: str) -> str:
    """Return the English name for a result of `find_country`."""
    return str(_ENGLISH.territories[code])


def compact(text: str) -> str:
    """Reduce a postal code, state or street to its lower-case letters and digits."""
    return "".join(filter(str.isalnum, text.casefold()))


def _normalize(text: str) -> str:
    return " ".join(text.casefold().replace(".", "").replace("&", "and").split())


@cache
def _codes_by_name() -> dict[str, str]:
    names = {code: name for code, name in _ENGLISH.territories.items() if code.isalpha()}
    return (
        {_normalize(name): code for code, name in names.items()}
        | {code.lower(): code for code in names}
        | _ALIASES
    )
