"""What the shop stores about its objects at Stripe.

shop_stripe    payment/PAYMENT_ID -> PaymentIntent id
               user/USER_ID -> Customer id
               failed refunds, refund id -> FailedRefund

The table also holds the records of restores/discrepancies.py.
"""

from dynamo_shop.store.tables import TableSpec

STRIPE_RECORDS = TableSpec("shop_stripe", "strong")
FAILED_REFUNDS = "failed refunds"


def intent_key(payment_id: str) -> str:
    return f"payment/{payment_id}"


def customer_key(user_id: str) -> str:
    return f"user/{user_id}"
