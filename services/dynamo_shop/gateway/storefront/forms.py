"""A submitted form: its texts, their conversion to JSON values, and its errors."""

import re
import unicodedata
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from dynamo_protos.shop.common_pb2 import Address
from dynamo_shop.domain.addresses import FIELDS, review_address
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.money import DECIMALS
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.storefront.wording import FIELD_OF_REASON, explain, rephrase

_SECRET = re.compile("(number|security_code|password)$")
_NUMBER = re.compile(
    r"(?P<sign>[+-]?)(?=[.,]?[0-9])"
    r"(?P<whole>[0-9]*|[1-9][0-9]{0,2}(?P<group>[ '\u2019.,])[0-9]{3}(?:(?P=group)[0-9]{3})*)"
    r"(?:(?P<point>[.,])(?P<fraction>[0-9]*))?"
)
_AMBIGUOUS = re.compile("[+-]?[1-9][0-9]{0,2},[0-9]{3}")


@dataclass
class Form:
    pairs: Iterable[tuple[str, str]] = ()
    errors: dict[str, str] = field(default_factory=dict)
    """Problems by field name."""
    failure: HttpError | None = None
    files: Mapping[str, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._texts = dict(self.pairs)

    def __getitem__(self, name: str) -> str:
        """Return a field's text, or "". Only passwords keep surrounding spaces."""
        text = self._texts.get(name, "")
        return text if name.endswith("password") else text.strip().replace("\r\n", "\n")

    def __setitem__(self, name: str, text: str) -> None:
        self._texts[name] = text

    def pick(self, *names: str) -> dict[str, str]:
        return {name: self[name] for name in names}

    def recall(self, name: str, default: str = "") -> str:
        """Return the text to show in a field: what was typed, unless it is a secret."""
        if _SECRET.search(name):
            return ""
        return self[name] if self._texts else default

    def reject(self, error: HttpError) -> None:
        self.failure = error
        if error.reason in FIELD_OF_REASON:
            self.errors = {FIELD_OF_REASON[error.reason]: explain(error)}
        for path, problem in error.fields.items():
            self.errors[path.rpartition(".")[2]] = rephrase(problem)

    def parse_integer(self, name: str, default: int | None = None) -> int:
        """Raises HttpError."""
        if not self[name] and default is not None:
            return default
        if not re.fullmatch("-?[0-9]{1,9}", text := self.read_decimal(name)):
            raise invalid({name: "enter a whole number of up to 9 digits"})
        return int(text)

    def read_decimal(self, name: str) -> str:
        """Return a number as `-1200.5`. Every number field is read through this.

        Other texts stay as they are, as does `1,200`, which may mean thousands or a fraction.
        """
        text = unicodedata.normalize("NFKC", self[name]).replace("\N{MINUS SIGN}", "-")
        match = _NUMBER.fullmatch(text)
        if not match or _AMBIGUOUS.fullmatch(text) or match["group"] == (match["point"] or ""):
            return self[name]
        whole, fraction = re.sub("[^0-9]", "", match["whole"]) or "0", match["fraction"] or ""
        has_fraction = fraction not in ("", "0", "00")  # `1.000` must not become one unit
        return f"{match['sign'].strip('+')}{whole}{f'.{fraction}' if has_fraction else ''}"

    def read_percent(self, name: str) -> str:
        """Like `read_decimal`, with an optional percent sign."""
        return Form([(name, self[name].removesuffix("%"))]).read_decimal(name)

    def parse_money(self, name: str, currency_code: str) -> dict[str, str] | None:
        """Return None for an empty field. Raises HttpError."""
        if not self[name]:
            return None
        decimals = DECIMALS.get(currency_code, 2)
        text = self.read_decimal(name)
        if not re.fullmatch(rf"[0-9]{{1,12}}(\.[0-9]{{0,{decimals}}})?", text):
            raise invalid({name: f"enter an amount such as {12.25:.{decimals}f}"})
        return {"currency_code": currency_code, "amount": text.rstrip(".")}

    def parse_address(self) -> dict[str, str]:
        """Return the normalized address. Raises HttpError with every field at fault."""
        address, missing, wrong = review_address(Address(**self.pick(*FIELDS)))
        if missing or wrong:
            raise invalid(missing | wrong)
        return to_json(address)

    def parse_card(self, prefix: str = "") -> dict[str, object]:
        """Read the fields whose names start with `prefix`. Raises HttpError."""
        expiry = re.fullmatch(r"(0?[1-9]|1[0-2]) ?[/.-]? ?(?:20)?(\d\d)", self[f"{prefix}expiry"])
        if not expiry:
            raise invalid({f"{prefix}expiry": "enter the month and year as MM/YY"})
        return {
            "number": self[f"{prefix}number"],
            "security_code": self[f"{prefix}security_code"],
            "expiration_month": int(expiry[1]),
            "expiration_year": 2000 + int(expiry[2]),
        }
