"""The fields of Stripe's objects that the shop reads."""

from msgspec import Struct


class Resource(Struct):
    id: str


class Card(Resource):
    brand: str
    last4: str
    exp_year: int
    exp_month: int
    fingerprint: str | None = None


class Problem(Struct):
    code: str | None = None
    decline_code: str | None = None
    param: str | None = None


class PaymentIntent(Resource):
    status: str
    client_secret: str | None = None
    amount_received: int | None = None
    last_payment_error: Problem | None = None
    metadata: dict[str, str] | None = None
    amount: int = 0
    currency: str = ""

    @property
    def payment_id(self) -> str:
        """Empty for another application's intent."""
        return (self.metadata or {}).get("shop_payment_id", "")

    @property
    def order_id(self) -> str:
        return (self.metadata or {}).get("shop_order_id", "")


class IntentPage(Struct):
    data: list[PaymentIntent]
    has_more: bool


class Refund(Resource):
    amount: int
    status: str | None = None
    created: int = 0
    """Unix seconds."""
    failure_reason: str | None = None
    payment_intent: str | None = None
    metadata: dict[str, str] | None = None

    @property
    def has_failed(self) -> bool:
        return self.status in ("failed", "canceled")

    @property
    def is_external(self) -> bool:
        """Whether it was made outside the shop, as in the Dashboard."""
        return "shop_request_id" not in (self.metadata or {})

    @property
    def is_retry(self) -> bool:
        """Whether it repeats a refund that failed late. Its request is `(retry N of REFUND)`."""
        return self.request_id.startswith("(retry ")

    @property
    def request_id(self) -> str:
        """The shop's request, or a name that no caller can choose for a refund made elsewhere."""
        return (self.metadata or {}).get("shop_request_id", f"({self.id})")


class RefundPage(Struct):
    data: list[Refund]
    has_more: bool


class BalanceTransaction(Struct):
    amount: int
    """Negative for a withdrawal. It excludes Stripe's fee."""
    currency: str
    """The currency in which the account is settled."""


class Dispute(Resource):
    status: str
    amount: int
    currency: str
    balance_transactions: list[BalanceTransaction]

    @property
    def is_won(self) -> bool:
        return self.status == "won"


class DisputePage(Struct):
    data: list[Dispute]


class Subject(Struct):
    """What an event is about. Its other fields may be outdated, so they are never read."""

    object: str = ""
    id: str = ""
    payment_intent: str | None = None


class EventData(Struct):
    object: Subject


class Event(Struct):
    data: EventData | None = None
