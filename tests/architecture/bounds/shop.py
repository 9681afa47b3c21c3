"""The bounds of the shop; `bounds.registry` has the others, and says what this is for."""

from bounds.bound import Bound

_CART_TEST = "unit/dynamo_shop/test_shop_cart.py"
_CART_RACES_TEST = "unit/dynamo_shop/test_shop_cart_races.py"
_CATALOG_TEST = "unit/dynamo_shop/test_shop_catalog.py"
_JOINED_TEST = "unit/dynamo_shop/test_shop_joined.py"
_ALARMS_TEST = "unit/dynamo_shop/test_shop_alarms.py"
_INVENTORY_TEST = "unit/dynamo_shop/test_shop_inventory.py"
_ORDER_TEST = "unit/dynamo_shop/test_shop_order.py"
_SMALL_TEST = "unit/dynamo_shop/test_shop_small_services.py"
_CHECKOUT_TEST = "unit/dynamo_shop/test_shop_checkout.py"
_SHELVES_TEST = "unit/dynamo_shop/test_shop_shelves.py"
_PAYMENT_TEST = "unit/dynamo_shop/test_shop_payment.py"
_PAYMENT_LOGIC_TEST = "unit/dynamo_shop/test_shop_payment_logic.py"
_PROVIDER_TEST = "unit/dynamo_shop/test_shop_provider.py"
_SINK_TEST = "unit/dynamo_shop/test_shop_sink.py"
_LEARN_TEST = "unit/dynamo_shop/test_shop_learn.py"
_SERVER_TEST = "unit/dynamo_shop/test_shop_server.py"

SHOP: tuple[Bound, ...] = (
    Bound(
        "products in a cart",
        ("dynamo_shop.cart.logic:LINES_MAX",),
        "another product is refused: RESOURCE_EXHAUSTED; merging never refuses",
        "",
        f"{_CART_TEST}::test_a_cart_has_so_many_lines",
    ),
    Bound(
        "additions of a cart that nothing has replaced",
        ("dynamo_shop.cart.logic:MARKS_MAX",),
        "another is refused: RESOURCE_EXHAUSTED; setting a line's quantity joins its additions",
        "",
        f"{_CART_TEST}::test_a_cart_has_so_many_additions",
    ),
    Bound(
        "request ids that a cart remembers, 24 hours each",
        ("dynamo_shop.cart.logic:REMEMBERED_MAX",),
        "another is refused: RESOURCE_EXHAUSTED; at a purchase the oldest are forgotten",
        "",
        f"{_CART_TEST}::test_a_cart_remembers_so_many_changes",
    ),
    Bound(
        "parts of a cart as it is stored, and what they say",
        ("dynamo_shop.cart.documents:PARTS_MAX", "dynamo_shop.cart.documents:FACTS_MAX"),
        "after the next change they are folded into as few as can say the same",
        "",
        f"{_CART_RACES_TEST}::test_a_cart_is_folded_when_it_has_too_many_parts",
    ),
    Bound(
        "a product",
        ("dynamo_shop.catalog.logic:PRODUCT_BYTES_MAX", "dynamo_shop.catalog.logic:CATEGORIES_MAX"),
        "it is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_CATALOG_TEST}::test_a_product_has_so_many_bytes",
    ),
    Bound(
        "products read at once",
        ("dynamo_shop.catalog.logic:BATCH_MAX",),
        "a larger batch is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_CATALOG_TEST}::test_a_batch_has_so_many_products",
    ),
    Bound(
        "changes of one cart or session in one write",
        ("dynamo_shop.store.coalescer:CHANGES_PER_TURN_MAX",),
        "the others wait for the next write, as long as their calls have time",
        "",
        f"{_JOINED_TEST}::test_a_turn_takes_so_many_changes",
    ),
    Bound(
        "products of a reservation, and asked for at once",
        ("dynamo_shop.inventory.logic:LINES_MAX", "dynamo_shop.inventory.servicer:PRODUCTS_MAX"),
        "more are refused: RESOURCE_EXHAUSTED",
        "",
        f"{_INVENTORY_TEST}::test_a_reservation_has_so_many_products",
    ),
    Bound(
        "purchases that hold one product",
        ("dynamo_shop.inventory.logic:HOLDS_MAX",),
        "another is refused until one has ended: RESOURCE_EXHAUSTED",
        "",
        f"{_INVENTORY_TEST}::test_a_stock_has_so_many_holds",
    ),
    Bound(
        "stocks that a process remembers",
        ("dynamo_shop.inventory.stocks:REMEMBERED_MAX",),
        "the one that was seen longest ago is forgotten: it is read again",
        "",
        "unit/dynamo_shop/test_shop_stocks.py::test_a_process_remembers_so_many_stocks",
    ),
    Bound(
        "receipts and adjustments of a product that are remembered, 24 hours each",
        ("dynamo_shop.inventory.logic:CHANGES_MAX",),
        "another is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_INVENTORY_TEST}::test_a_stock_remembers_so_many_changes",
    ),
    Bound(
        "lines of an order, and its texts",
        ("dynamo_shop.order.logic:LINES_MAX", "dynamo_shop.domain.recipients:TEXT_CHARS_MAX"),
        "it is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_ORDER_TEST}::test_an_order_has_so_many_lines",
    ),
    Bound(
        "orders of one answer",
        ("dynamo_shop.order.servicer:PAGE_MAX",),
        "more are refused: RESOURCE_EXHAUSTED; the next page has them",
        "",
        f"{_ORDER_TEST}::test_a_customers_orders_come_in_pages",
    ),
    Bound(
        "lines of a shipment",
        ("dynamo_shop.shipping.logic:LINES_MAX",),
        "it is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_SMALL_TEST}::test_a_shipment_has_so_many_lines",
    ),
    Bound(
        "categories that ads are looked for by",
        ("dynamo_shop.ads.logic:KEYS_MAX",),
        "further ones are not looked at",
        "",
        f"{_SMALL_TEST}::test_so_many_categories_are_looked_at",
    ),
    Bound(
        "purchases that one process works on",
        ("dynamo_shop.checkout.orchestrator:RUNNING_MAX",),
        "another is refused before it begins: RESOURCE_EXHAUSTED",
        "",
        f"{_CHECKOUT_TEST}::test_a_process_works_on_so_many_purchases",
    ),
    Bound(
        "events of a payment",
        ("dynamo_shop.payment.logic:EVENTS_MAX",),
        "another capture or refund is refused: RESOURCE_EXHAUSTED; a void never is",
        "",
        f"{_PAYMENT_LOGIC_TEST}::test_a_payment_has_so_many_events",
    ),
    Bound(
        "payments that a process remembers",
        ("dynamo_shop.payment.streams:REMEMBERED_MAX",),
        "the one that changed longest ago is forgotten: its events are read again",
        "",
        f"{_PAYMENT_TEST}::test_a_process_remembers_so_many_payments",
    ),
    Bound(
        "entries of one answer about the provider's ledger",
        ("dynamo_shop.simulated.provider.ledger:ENTRIES_MAX",),
        "more are refused: INVALID_ARGUMENT; the next page has them",
        "",
        f"{_PROVIDER_TEST}::test_an_answer_may_be_lost_and_is_given_again",
    ),
    Bound(
        "products of one answer of the catalog, and featured ones",
        ("dynamo_shop.catalog.servicer:PAGE_MAX", "dynamo_shop.catalog.servicer:FEATURED_MAX"),
        "a larger page is refused: RESOURCE_EXHAUSTED; further featured ones are not shown",
        "",
        f"{_SHELVES_TEST}::test_all_products_come_in_pages",
    ),
    Bound(
        "products that recommendations are asked with, are given, and are kept for each",
        (
            "dynamo_shop.recommendation.logic:ASKED_MAX",
            "dynamo_shop.recommendation.logic:LIMIT_MAX",
            "dynamo_shop.recommendation.learning:RELATED_MAX",
        ),
        "further ones are not looked at; more than the limit are refused: RESOURCE_EXHAUSTED",
        "",
        f"{_SHELVES_TEST}::test_recommendations_are_bounded",
    ),
    Bound(
        "orders or invoices that recommendations are learned from",
        ("dynamo_shop.cli.learn:BASKETS_MAX",),
        "further ones are not looked at",
        "",
        f"{_LEARN_TEST}::test_so_many_baskets_are_looked_at",
    ),
    Bound(
        "mails that `dynamo-shop sink` keeps",
        ("dynamo_shop.simulated.sink.mailbox:MAILS_MAX",),
        "another is refused for now (452) until some are removed; repeated ones are taken",
        "",
        f"{_SINK_TEST}::test_a_directory_has_so_many_mails",
    ),
    Bound(
        "a mail",
        ("dynamo_shop.simulated.sink.server:MAIL_BYTES_MAX",),
        "it is refused (552)",
        "",
        f"{_SINK_TEST}::test_a_mail_has_so_many_bytes",
    ),
    Bound(
        "alarms of a minute that one round looks at",
        ("dynamo_shop.store.timers:RINGS_MAX",),
        "the others wait for the next round",
        "",
        f"{_ALARMS_TEST}::test_one_round_has_so_many_alarms_of_a_slot",
    ),
    Bound(
        "calls of the shop",
        (
            *("dynamo_shop.runtime.calls:CALLS_MAX", "dynamo_shop.runtime.server:OTHER_CALLS_MAX"),
            "dynamo_shop.runtime.server:CALLS_PER_CONNECTION_MAX",
        ),
        "refused at once: RESOURCE_EXHAUSTED; beyond those of one connection they wait there",
        "",
        f"{_SERVER_TEST}::test_the_call_above_the_bound_is_refused",
    ),
    Bound(
        "connections and messages of the shop",
        (
            "dynamo_shop.runtime.server:CONNECTIONS_MAX",
            "dynamo_shop.runtime.server:MESSAGE_BYTES_MAX",
        ),
        "the next connection is closed; a larger message is refused: RESOURCE_EXHAUSTED",
        "",
        f"{_SERVER_TEST}::test_a_message_has_so_many_bytes",
    ),
)
"""In the services of `dynamo-shop`."""

SHOP_OTHER_LIMITS: dict[str, str] = {
    "dynamo_shop.cart.logic:QUANTITY_MAX": "a number's range",
    "dynamo_shop.cart.documents:LINES_APART_MAX": "one change; with more its lines stand together",
    "dynamo_shop.inventory.logic:QUANTITY_MAX": "a number's range",
    "dynamo_shop.domain.money:UNITS_MAX": "a number's range",
    "dynamo_shop.cli.up:STOCK_MAX": "a number's range",
    "dynamo_shop.local.plan:PORT_MAX": "a number's range",
    "dynamo_shop.local.plan:APART_MAX": "one argument, refused",
    "dynamo_shop.local.life:LINE_BYTES_MAX": "one text, cut into several",
    "dynamo_shop.local.keeper:ATTEMPTS_MAX": "deaths before `up` gives up",
    "dynamo_shop.runtime.failures:MESSAGE_BYTES_MAX": "one text, cut",
    "dynamo_shop.runtime.failures:OPERATION_CHARS_MAX": "one text, left out",
    "dynamo_shop.domain.ids:ID_CHARS_MAX": "one argument, refused",
    "dynamo_shop.domain.ids:ANSWER_CHARS_MAX": "one argument, refused",
}
"""Names that end in `max` and bound nothing that grows while the shop runs."""
