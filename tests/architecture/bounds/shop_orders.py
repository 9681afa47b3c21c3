"""Limits of the shop's events and order path."""

from bounds.bound import Bound

_EVENTS = "dynamo_shop.services.events"
_EVENTS_TEST = "unit/dynamo_shop/services/test_shop_events.py"
_BACK_OFFICE_TEST = "unit/dynamo_shop/services/test_shop_order_back_office.py"

SHOP_ORDERS: tuple[Bound, ...] = (
    Bound(
        "new orders whose first event awaits publication",
        ("dynamo_shop.services.order.records:DEFERRED_MAX",),
        "callers publish it themselves",
        "",
        "unit/dynamo_shop/services/test_shop_purchase_cost.py"
        "::test_callers_publish_their_orders_while_too_many_are_deferred",
    ),
    Bound(
        "listed refunds that failed at Stripe, and characters of their note",
        (
            "dynamo_shop.services.payment.stripe.failed_refunds:LISTED_MAX",
            "dynamo_shop.services.payment.stripe.failed_refunds:NOTE_CHARS_MAX",
        ),
        "the rest are on the next page; a longer note is rejected",
        "",
        "unit/dynamo_shop/services/test_shop_stripe.py"
        "::test_refund_that_fails_later_stays_listed_until_it_is_paid",
    ),
    Bound(
        "retries of a declined refund",
        ("dynamo_shop.services.order.returns:RETRIES_MAX",),
        "RESOURCE_EXHAUSTED; the refund stays listed until staff pay it in another way",
        "",
        "unit/dynamo_shop/services/test_shop_owed_refunds.py::test_a_refund_stays_listed_until_it_is_paid",
    ),
    Bound(
        "events per request, bytes per event, and patterns per filter",
        (
            f"{_EVENTS}.logic:EVENTS_MAX",
            f"{_EVENTS}.logic:EVENT_BYTES_MAX",
            f"{_EVENTS}.logic:PATTERNS_MAX",
        ),
        "the request is rejected",
        "",
        f"{_EVENTS_TEST}::test_invalid_request_changes_nothing",
    ),
    Bound(
        "bytes per append and response; cached events, topics, groups",
        (
            f"{_EVENTS}.log:BATCH_BYTES_MAX",
            f"{_EVENTS}.queues:RESPONSE_BYTES_MAX",
            "dynamo_shop.services.order.servicer:ORDERS_BYTES_MAX",
            f"{_EVENTS}.log:TAIL_BYTES_MAX",
            f"{_EVENTS}.servicer:CACHED_TOPICS_MAX",
            f"{_EVENTS}.groups:CACHED_GROUPS_MAX",
        ),
        "the rest goes in the next one; evicted entries are read from the store",
        "",
        f"{_EVENTS_TEST}::test_group_beyond_the_cached_tail_reads_the_store",
    ),
    Bound(
        "failed events of a consumer group",
        (f"{_EVENTS}.groups:BACKLOG_MAX",),
        "new events wait in the topic",
        "",
        f"{_EVENTS_TEST}::test_full_backlog_leaves_events_in_the_log",
    ),
    Bound(
        "queue messages that a receive considers, and returns",
        (f"{_EVENTS}.queues:WINDOW_MAX", f"{_EVENTS}.queues:MESSAGES_MAX"),
        "later messages wait",
        "",
        f"{_EVENTS_TEST}::test_queue_hides_counts_and_orders_messages",
    ),
    Bound(
        "event rules",
        (f"{_EVENTS}.rules:RULES_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_EVENTS_TEST}::test_rule_copies_later_matching_events",
    ),
    Bound(
        "cards per purchase",
        ("dynamo_shop.services.checkout.cards:CARDS_MAX",),
        "INVALID_ARGUMENT",
        "",
        "unit/dynamo_shop/services/test_shop_purchase_options.py::test_invalid_split_buys_nothing",
    ),
    Bound(
        "orders that one page of a search reads",
        ("dynamo_shop.services.order.directory:EXAMINED_MAX",),
        "the page is short, and the next one continues",
        "",
        f"{_BACK_OFFICE_TEST}::test_search_pages_through_filters",
    ),
    Bound(
        "pages of orders in one download",
        ("dynamo_shop.gateway.storefront.pages.staff.order_list:DOWNLOAD_PAGES_MAX",),
        "422 that asks for fewer days",
        "",
        "unit/dynamo_shop/gateway/test_storefront_staff_orders.py::test_list_and_download",
    ),
    Bound(
        "returns, and refunds by staff, per order",
        ("dynamo_shop.services.order.returns:RETURNS_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        "unit/dynamo_shop/services/test_shop_order_lifecycle.py::test_return_limit",
    ),
)

SHOP_ORDERS_OTHER_LIMITS: dict[str, str] = {
    "dynamo_shop.services.checkout.orchestrator:PREPARATIONS_MAX": "optional calls; left out",
    "dynamo_shop.services.payment.servicer:PREPARED_CARDS_MAX": "a cache; the oldest is evicted",
    f"{_EVENTS}.logic:TEXT_CHARS_MAX": "argument validation",
    f"{_EVENTS}.log:RECENT_IDS_MAX": "best-effort duplicate detection; the oldest is evicted",
    "dynamo_shop.services.checkout.servicer:TEXT_CHARS_MAX": "argument validation",
    "dynamo_shop.services.order.returns:REASON_CHARS_MAX": "argument validation",
    "dynamo_shop.services.order.records:CACHED_ORDERS_MAX": "LRU cache that only saves reads",
    "dynamo_shop.services.order.directory:PAGE_MAX": "range of an argument",
    "dynamo_shop.services.order.directory:QUERY_CHARS_MAX": "argument validation",
    "dynamo_shop.services.order.fulfilment:TRACKING_CHARS_MAX": "argument validation",
    "dynamo_shop.services.order.fulfilment:URL_CHARS_MAX": "argument validation",
    "dynamo_shop.runtime.long_poll:WAIT_MS_MAX": "range of an argument",
}
