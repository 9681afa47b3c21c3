"""The settings and feature flags that staff can change while the shop runs.

Checkout has no flag, so neither staff nor load shedding can turn it off.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Any, cast

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import ID_CHARS_MAX


@dataclass(frozen=True)
class Setting[Value: (bool, int, float, str)]:
    """A setting whose type is that of its default."""

    name: str
    default: Value
    description: str
    low: float
    high: float
    choices: tuple[str, ...]

    def parse(self, text: str) -> Value:
        """Raises InvalidArgument."""
        kind: Any = type(self.default)
        text = text.strip().lower()
        if self.choices:
            if text not in self.choices:
                raise self._reject(text, f"one of {', '.join(self.choices)}")
            return cast(Value, kind(text == "true" if kind is bool else text))
        allowed = f"a {'whole ' * (kind is int)}number from {self.low:,g} to {self.high:,g}"
        try:
            number = kind(text)
        except ValueError:
            raise self._reject(text, allowed) from None
        if not self.low <= number <= self.high:
            raise self._reject(text, allowed)
        return cast(Value, number)

    def _reject(self, text: str, allowed: str) -> InvalidArgument:
        return InvalidArgument(
            "value", f"{self.name} must be {allowed}, got {text[:ID_CHARS_MAX]!r}"
        )


SETTINGS: dict[str, Setting[Any]] = {}


def declare[Value: (bool, int, float, str)](
    name: str,
    default: Value,
    description: str,
    *,
    low: float = 0,
    high: float = 1e9,
    choices: tuple[str, ...] = (),
) -> Setting[Value]:
    """Register a setting. A text setting needs `choices`, in lower case."""
    choices = ("true", "false") if isinstance(default, bool) else choices
    setting = SETTINGS[name] = Setting(name, default, description, low, high, choices)
    return setting


def find_setting(name: str) -> Setting[Any]:
    """Raises InvalidArgument."""
    if name not in SETTINGS:
        known = ", ".join(sorted(SETTINGS))
        raise InvalidArgument(
            "name", f"unknown setting {name[:ID_CHARS_MAX]!r}; choose from {known}"
        )
    return SETTINGS[name]


def format_value(value: object) -> str:
    return str(value).lower()


class Feature(Enum):
    """Features that are turned off by their flag, and automatically under overload."""

    RECOMMENDATIONS = declare(
        "feature.recommendations", True, "Compute recommendations. Off: show the top sellers."
    )
    SUGGESTIONS = declare("feature.suggestions", True, "Autocomplete search queries.")
    REVIEW_SUBMISSION = declare(
        "feature.review_submission", True, "Accept new reviews. Existing ones are always shown."
    )
    PERSONALIZATION = declare(
        "feature.personalization", True, "Rank search results by the customer's history."
    )
    CLICK_EVENTS = declare("feature.click_events", True, "Record page views and clicks.")


LEARNED_RANKING = declare(
    "search.learned_ranking", True, "Use the weights from `dynamo-shop learn`. Off: the defaults."
)
DEMO_FULFILMENT = declare(
    "demo.fulfilment",
    True,
    "Allow the simulated warehouse worker and carrier. Naming the shop turns this off.",
)
CARRIER_PACE_S = declare(
    "shipping.carrier_pace_s",
    20.0,
    "Seconds between the simulated carrier's reports.",
    high=7 * 86_400,
)
PICK_DELAY_S = declare(
    "warehouse.pick_delay_s",
    0.0,
    "Seconds that the simulated worker takes to pack an order. Until then it can be cancelled.",
    high=86_400,
)
CANCEL_WINDOW_S = declare(
    "warehouse.cancel_window_s",
    60.0,
    "The least packing time, in seconds, of the gateway's orders and others that name a shipping "
    "option. Raising it gives customers longer to cancel.",
    high=86_400,
)
MANUAL_PICKING = declare(
    "warehouse.manual_picking", False, "Turn the simulated worker off; staff pack each order."
)
EVENT_PARTITIONS = declare(
    "events.partitions",
    1,
    "How many processes can share the handling of events. Above 1, each topic is also spread over "
    "the store for good, which releases up to 0.3.0 cannot read. Raising it adds checkpoints.",
    low=1,
    high=16,
)
REPLENISHMENT_MODE = declare(
    "replenishment.mode",
    "propose",
    "What to do when a forecast product runs low: nothing, propose a purchase order, or place it.",
    choices=("off", "propose", "order"),
)
LEAD_DAYS = declare(
    "replenishment.lead_days", 7, "Days from a purchase order to its delivery.", low=1, high=365
)
COVER_DAYS = declare(
    "replenishment.cover_days", 14, "Days of demand that a purchase order buys.", low=1, high=365
)
OPTIONAL_TIMEOUT_MS = declare(
    "storefront.optional_timeout_ms",
    500,
    "How long a page waits for each optional part, such as reviews or recommendations.",
    low=1,
    high=5000,
)
GUEST_CHECKOUT = declare(
    "storefront.guest_checkout", True, "Let customers buy without creating an account."
)
SHOW_TEST_CARDS = declare(
    "storefront.show_test_cards", True, "List the simulated provider's test cards at checkout."
)
