"""The shop's resource limits, each with its behaviour at the limit and its test."""

from bounds.bound import Bound

_CART_TEST = "unit/dynamo_shop/services/test_shop_cart.py"
_CART_RACES_TEST = "unit/dynamo_shop/services/test_shop_cart_races.py"
_CATALOG_TEST = "unit/dynamo_shop/services/test_shop_catalog.py"
_COALESCER_TEST = "unit/dynamo_shop/store/test_shop_coalescer.py"
_TIMERS_TEST = "unit/dynamo_shop/store/test_shop_timers.py"
_INVENTORY_TEST = "unit/dynamo_shop/services/test_shop_inventory.py"
_ORDER_TEST = "unit/dynamo_shop/services/test_shop_order.py"
_SMALL_TEST = "unit/dynamo_shop/services/test_shop_small_services.py"
_CHECKOUT_TEST = "unit/dynamo_shop/services/test_shop_checkout.py"
_BROWSING_TEST = "unit/dynamo_shop/services/test_shop_browsing.py"
_PAYMENT_TEST = "unit/dynamo_shop/services/test_shop_payment.py"
_PAYMENT_LOGIC_TEST = "unit/dynamo_shop/services/test_shop_payment_logic.py"
_PROVIDER_TEST = "unit/dynamo_shop/tools/test_shop_provider.py"
_SINK_TEST = "unit/dynamo_shop/tools/test_shop_sink.py"
_LEARN_TEST = "unit/dynamo_shop/tools/test_shop_learn.py"
_SERVER_TEST = "unit/dynamo_shop/runtime/test_shop_server.py"

SHOP: tuple[Bound, ...] = (
    Bound(
        "products in a cart",
        ("dynamo_client.commerce.cart_state:LINES_MAX",),
        "RESOURCE_EXHAUSTED for a new product; replica merges may exceed the limit",
        "",
        f"{_CART_TEST}::test_cart_line_limit",
    ),
    Bound(
        "live edits in a cart",
        ("dynamo_client.commerce.cart_state:EDITS_MAX",),
        "RESOURCE_EXHAUSTED; SetQuantity combines the edits of a line",
        "",
        f"{_CART_TEST}::test_cart_edit_limit",
    ),
    Bound(
        "tombstones in a cart, kept for 24 hours",
        ("dynamo_client.commerce.cart_state:TOMBSTONES_MAX",),
        "RESOURCE_EXHAUSTED; a purchase evicts the oldest instead",
        "",
        f"{_CART_TEST}::test_cart_tombstone_limit",
    ),
    Bound(
        "stored parts of a cart, and their entries",
        (
            "dynamo_client.commerce.cart_document:PARTS_MAX",
            "dynamo_client.commerce.cart_document:ENTRIES_MAX",
        ),
        "the next change compacts the cart",
        "",
        f"{_CART_RACES_TEST}::test_too_many_parts_trigger_compaction",
    ),
    Bound(
        "size and categories of a product",
        (
            "dynamo_shop.services.catalog.logic:PRODUCT_BYTES_MAX",
            "dynamo_shop.domain.products.categories:CATEGORIES_MAX",
        ),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_CATALOG_TEST}::test_product_size_limits",
    ),
    Bound(
        "products in a batch read",
        ("dynamo_shop.services.catalog.logic:BATCH_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_CATALOG_TEST}::test_product_batch_limit",
    ),
    Bound(
        "changes to one cart or session per write",
        ("dynamo_shop.store.coalescer:CHANGES_PER_WRITE_MAX",),
        "the rest wait for the next write, until their deadlines",
        "",
        f"{_COALESCER_TEST}::test_changes_per_write_limit",
    ),
    Bound(
        "products per reservation and per availability query",
        (
            "dynamo_shop.services.inventory.logic:LINES_MAX",
            "dynamo_shop.services.inventory.servicer:PRODUCTS_MAX",
        ),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_INVENTORY_TEST}::test_reservation_line_limit",
    ),
    Bound(
        "concurrent holds on a product",
        ("dynamo_shop.services.inventory.logic:HOLDS_MAX",),
        "RESOURCE_EXHAUSTED until a hold ends",
        "",
        f"{_INVENTORY_TEST}::test_holds_per_product_limit",
    ),
    Bound(
        "cached stock records per process",
        ("dynamo_shop.services.inventory.stocks:CACHE_ENTRIES_MAX",),
        "the least recently refreshed record is evicted",
        "",
        "unit/dynamo_shop/services/test_shop_stocks.py::test_stock_cache_limit",
    ),
    Bound(
        "receipts and adjustments of a product in 24 hours",
        ("dynamo_shop.services.inventory.logic:CHANGES_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_INVENTORY_TEST}::test_stock_adjustment_limit",
    ),
    Bound(
        "lines of an order, and the length of its address fields",
        (
            "dynamo_shop.services.order.logic:LINES_MAX",
            "dynamo_shop.domain.recipients:TEXT_CHARS_MAX",
        ),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_ORDER_TEST}::test_order_size_limits",
    ),
    Bound(
        "orders per page",
        ("dynamo_shop.services.order.servicer:PAGE_MAX",),
        "RESOURCE_EXHAUSTED for a larger page size",
        "",
        f"{_ORDER_TEST}::test_orders_are_paginated",
    ),
    Bound(
        "lines of a shipment",
        ("dynamo_shop.services.shipping.logic:LINES_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_SMALL_TEST}::test_shipment_line_limit",
    ),
    Bound(
        "context keys in an ad request",
        ("dynamo_shop.services.ads.logic:KEYS_MAX",),
        "the rest are ignored",
        "",
        f"{_SMALL_TEST}::test_ad_context_key_limit",
    ),
    Bound(
        "concurrent purchases per process",
        ("dynamo_shop.services.checkout.orchestrator:RUNNING_MAX",),
        "RESOURCE_EXHAUSTED before the purchase starts",
        "",
        f"{_CHECKOUT_TEST}::test_concurrent_purchase_limit",
    ),
    Bound(
        "events of a payment",
        ("dynamo_shop.services.payment.logic:EVENTS_MAX",),
        "RESOURCE_EXHAUSTED for captures and refunds; voids are exempt",
        "",
        f"{_PAYMENT_LOGIC_TEST}::test_payment_event_limit",
    ),
    Bound(
        "cached payments per process",
        ("dynamo_shop.services.payment.streams:CACHE_ENTRIES_MAX",),
        "the least recently changed payment is evicted",
        "",
        f"{_PAYMENT_TEST}::test_payment_cache_limit",
    ),
    Bound(
        "provider ledger entries per page",
        ("dynamo_shop.tools.simulated.provider.ledger:ENTRIES_MAX",),
        "INVALID_ARGUMENT for a larger page size",
        "",
        f"{_PROVIDER_TEST}::test_lost_response_is_replayed_and_listed_once",
    ),
    Bound(
        "products per page, and featured products",
        (
            "dynamo_shop.services.catalog.servicer:PAGE_MAX",
            "dynamo_shop.services.catalog.servicer:FEATURED_MAX",
        ),
        "RESOURCE_EXHAUSTED for a larger page size; further featured products are on the next page",
        "",
        f"{_BROWSING_TEST}::test_products_are_paginated",
    ),
    Bound(
        "recommendation inputs, results, and related products stored per product",
        (
            "dynamo_shop.services.recommendation.logic:INPUT_PRODUCTS_MAX",
            "dynamo_shop.services.recommendation.logic:LIMIT_MAX",
            "dynamo_shop.services.recommendation.pairs:RELATED_MAX",
        ),
        "extra products are ignored; RESOURCE_EXHAUSTED for a larger result limit",
        "",
        f"{_BROWSING_TEST}::test_recommendations_are_bounded",
    ),
    Bound(
        "baskets used by `dynamo-shop learn`",
        ("dynamo_shop.tools.batch.invoices:BASKETS_MAX",),
        "the rest are ignored",
        "",
        f"{_LEARN_TEST}::test_basket_limit",
    ),
    Bound(
        "emails saved by `dynamo-shop sink`",
        ("dynamo_shop.tools.simulated.sink.mailbox:MAILS_MAX",),
        "SMTP 452 for new emails; redeliveries are accepted",
        "",
        f"{_SINK_TEST}::test_mailbox_count_limit",
    ),
    Bound(
        "size of an email",
        ("dynamo_shop.tools.simulated.sink.server:MAIL_BYTES_MAX",),
        "SMTP 552",
        "",
        f"{_SINK_TEST}::test_email_size_limit",
    ),
    Bound(
        "durable timers that are postponed in memory",
        ("dynamo_shop.store.timers:POSTPONED_MAX",),
        "further ones are rewritten",
        "",
        f"{_TIMERS_TEST}::test_a_short_postponement_writes_nothing_and_survives_a_crash",
    ),
    Bound(
        "durable timers fired per slot in one poll",
        ("dynamo_shop.store.timers:TIMERS_PER_POLL_MAX",),
        "the rest wait for the next poll",
        "",
        f"{_TIMERS_TEST}::test_timers_per_poll_limit",
    ),
    Bound(
        "concurrent calls per shop process and per connection",
        (
            "dynamo_shop.runtime.calls:CALLS_MAX",
            "dynamo_shop.runtime.hosting.server:OTHER_CALLS_MAX",
            "dynamo_shop.runtime.hosting.server:CALLS_PER_CONNECTION_MAX",
        ),
        "RESOURCE_EXHAUSTED; calls above the connection's limit queue in the client",
        "",
        f"{_SERVER_TEST}::test_concurrent_call_limit",
    ),
    Bound(
        "idle connections to the mail server",
        ("dynamo_shop.services.email.smtp:IDLE_CONNECTIONS_MAX",),
        "the connection is closed after its email",
        "",
        "unit/dynamo_shop/services/test_shop_smtp.py::test_connections_are_reused_within_their_limits",
    ),
    Bound(
        "connections to a shop process, and message size",
        (
            "dynamo_shop.runtime.hosting.server:CONNECTIONS_MAX",
            "dynamo_shop.runtime.hosting.server:MESSAGE_BYTES_MAX",
        ),
        "extra connections are closed; RESOURCE_EXHAUSTED for a larger message",
        "",
        f"{_SERVER_TEST}::test_shop_message_size_limit",
    ),
)
"""Limits in the services of `dynamo-shop`."""

SHOP_OTHER_LIMITS: dict[str, str] = {
    "dynamo_client.commerce.cart_state:QUANTITY_MAX": "numeric range",
    "dynamo_client.commerce.cart_document:SEPARATE_LINES_MAX": "more lines share a part",
    "dynamo_shop.services.inventory.logic:QUANTITY_MAX": "numeric range",
    "dynamo_shop.domain.money:UNITS_MAX": "numeric range",
    "dynamo_shop.cli.up:STOCK_MAX": "numeric range",
    "dynamo_shop.tools.local.plan:PORT_MAX": "numeric range",
    "dynamo_shop.tools.local.plan:APART_MAX": "argument validation",
    "dynamo_shop.runtime.failures:MESSAGE_BYTES_MAX": "error length; truncated",
    "dynamo_shop.runtime.failures:OPERATION_CHARS_MAX": "operation id length; omitted if longer",
    "dynamo_shop.domain.ids:ID_CHARS_MAX": "argument validation",
    "dynamo_shop.domain.ids:ANSWER_CHARS_MAX": "argument validation",
}
"""Constants ending in MAX that do not limit a growing resource."""
