"""The names of shipping options and zones, which staff type, and the ids that programs use."""

import re
import unicodedata
from collections.abc import Iterable, Mapping
from itertools import count

from dynamo_protos.shop.shipping_pb2 import ShippingRate, ShippingZone
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import ID_CHARS_MAX, is_id


def check_name(field: str, name: str) -> None:
    """A name has an id's length. It goes into emails, so it must be one line."""
    if len(name) > ID_CHARS_MAX or any(unicodedata.category(c) in ("Cc", "Zl", "Zp") for c in name):
        raise InvalidArgument(field, f"{field} must be one line of up to {ID_CHARS_MAX} characters")


def format_name(id: str, name: str = "") -> str:
    """Return the name, or without one `Same day` for `same_day`."""
    return name or id[:1].upper() + id[1:].replace("_", " ")


def collect_option_names(rates: Iterable[ShippingRate]) -> dict[str, str]:
    """Return each option's stored name, which may be empty."""
    names: dict[str, str] = {}
    for rate in rates:
        names[rate.option] = names.get(rate.option) or rate.option_name
    return names


def name_options(rates: Iterable[ShippingRate]) -> dict[str, str]:
    return {id: format_name(id, name) for id, name in collect_option_names(rates).items()}


def name_zones(zones: Iterable[ShippingZone]) -> dict[str, str]:
    return {zone.name: format_name(zone.name, zone.display_name) for zone in zones}


def find_id(typed: str, names: Mapping[str, str]) -> str | None:
    """Return the id that has this name, or is this text. Capitals and spacing do not matter."""
    by_text = {_fold(id): id for id in names} | {_fold(name): id for id, name in names.items()}
    exact = (id for id, name in names.items() if typed in (id, name))
    return next(exact, by_text.get(_fold(typed)))


def derive_id(typed: str, names: Mapping[str, str]) -> str:
    """Return an id that `names` does not have, such as `click_collect` for `click & collect`."""
    stem = "_".join(typed.split())
    if not is_id(stem):
        latin = unicodedata.normalize("NFKD", typed).encode("ascii", "ignore").decode()
        stem = "_".join(re.findall("[A-Za-z0-9]+", latin))[:ID_CHARS_MAX] or "shipping"
    if stem not in names:
        return stem
    numbered = (f"{stem[: ID_CHARS_MAX - 8]}_{number}" for number in count(2))
    return next(id for id in numbered if id not in names)


def _fold(text: str) -> str:
    return " ".join(text.replace("_", " ").casefold().split())
