"""The limits of the gateway and of accounts, each with its behaviour at the limit and its test."""

from bounds.bound import Bound

_ACCOUNTS_TEST = "unit/dynamo_shop/services/test_shop_accounts.py"
_REST_TEST = "unit/dynamo_shop/gateway/test_shop_gateway_rest.py"
_GRAPHQL_TEST = "unit/dynamo_shop/gateway/test_shop_graphql.py"
_PROFILE_TEST = "unit/dynamo_shop/gateway/test_storefront_profile.py"
_TRACKING_TEST = "unit/dynamo_shop/gateway/test_shop_order_sockets.py"

SHOP_GATEWAY: tuple[Bound, ...] = (
    Bound(
        "bytes of an HTTP request's head, and of its body",
        ("dynamo_shop.gateway.guard:HEAD_BYTES_MAX", "dynamo_shop.gateway.scope:BODY_BYTES_MAX"),
        "431; 413. Uploads have their own limit",
        "",
        f"{_REST_TEST}::test_size_limits",
    ),
    Bound(
        "revocations that wait for the store",
        ("dynamo_shop.gateway.revocations:PENDING_MAX",),
        "a further one is retried only by its browser's requests",
        "",
        "unit/dynamo_shop/gateway/test_storefront_sign_out.py::test_pending_revocations_are_bounded",
    ),
    Bound(
        "unconfirmed revocations that a browser remembers",
        ("dynamo_shop.gateway.cookies:SIGNED_OUT_MAX",),
        "only the gateway retries the oldest",
        "",
        "unit/dynamo_shop/gateway/test_storefront_sign_out.py::test_a_browser_remembers_few_sessions",
    ),
    Bound(
        "products that a browser saves before signing in",
        ("dynamo_shop.gateway.storefront.pending_wishes:PENDING_WISHES_MAX",),
        "the oldest is forgotten",
        "",
        "unit/dynamo_shop/gateway/test_storefront_wishes.py::test_a_browser_remembers_few_wishes",
    ),
    Bound(
        "guests of a browser whose wishlists await a merge",
        ("dynamo_shop.gateway.cookies:UNMERGED_WISHES_MAX",),
        "the oldest is no longer merged",
        "",
        "unit/dynamo_shop/gateway/test_storefront_wishes.py::test_a_browser_remembers_few_guests",
    ),
    Bound(
        "retired guest carts of a browser",
        ("dynamo_shop.gateway.cookies:RETIRED_MAX",),
        "the oldest is no longer merged",
        "",
        "unit/dynamo_shop/gateway/test_storefront_cart_lifetime.py"
        "::test_retired_carts_are_bounded_and_dropped_once_drained",
    ),
    Bound(
        "bytes of a staff editor's form, and of its image",
        (
            "dynamo_shop.gateway.storefront.editing:FORM_BYTES_MAX",
            "dynamo_shop.gateway.storefront.editing:IMAGE_BYTES_MAX",
            "dynamo_shop.gateway.storefront.page:Page.body_bytes_max",
        ),
        "413; a field error",
        "",
        f"{_PROFILE_TEST}::test_only_staff_can_send_a_large_form",
    ),
    Bound(
        "texts of the shop's profile",
        (
            "dynamo_shop.domain.profile:LINE_CHARS_MAX",
            "dynamo_shop.domain.profile:ADDRESS_LINES_MAX",
            "dynamo_shop.domain.profile:PAGE_CHARS_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        f"{_PROFILE_TEST}::test_bad_details_are_kept_and_change_nothing",
    ),
    Bound(
        "connections to a gateway",
        ("dynamo_shop.gateway.server:CONNECTIONS_MAX",),
        "503",
        "",
        f"{_REST_TEST}::test_connection_limits",
    ),
    Bound(
        "client addresses that a rate limit counts",
        ("dynamo_shop.gateway.guard:ADDRESSES_MAX",),
        "the least recently seen address starts again at 0",
        "",
        f"{_REST_TEST}::test_rate_limit_forgets_the_least_recent_address",
    ),
    Bound(
        "bytes of product keys in a Surrogate-Key header",
        ("dynamo_shop.gateway.rest.surrogate_keys:PRODUCT_KEYS_BYTES_MAX",),
        "the key `products` replaces them",
        "",
        f"{_REST_TEST}::test_surrogate_keys_name_the_products",
    ),
    Bound(
        "invalid fields in one error",
        ("dynamo_shop.gateway.parsing:PROBLEMS_MAX",),
        "the rest are left out",
        "",
        f"{_REST_TEST}::test_bad_input_names_its_fields_and_changes_nothing",
    ),
    Bound(
        "tokens, depth and cost of a GraphQL query",
        (
            "dynamo_shop.gateway.graphql.endpoint:TOKENS_MAX",
            "dynamo_shop.gateway.graphql.cost:DEPTH_MAX",
            "dynamo_shop.gateway.graphql.cost:COST_MAX",
        ),
        "400 before it runs",
        "",
        f"{_GRAPHQL_TEST}::test_oversized_queries_do_not_run",
    ),
    Bound(
        "service calls of a GraphQL query",
        ("dynamo_shop.gateway.graphql.loaders:CALLS_MAX",),
        "further fields fail with TOO_COMPLEX",
        "",
        f"{_GRAPHQL_TEST}::test_lookups_are_batched_and_bounded",
    ),
    Bound(
        "tracking sockets of a user on one gateway",
        ("dynamo_shop.gateway.tracking:SOCKETS_PER_USER_MAX",),
        "closed with 4429",
        "",
        f"{_TRACKING_TEST}::test_only_the_owner_may_track",
    ),
    Bound(
        "long polls for tracking sockets",
        ("dynamo_shop.gateway.tracking:LONG_POLLS_MAX",),
        "further sockets poll every five seconds",
        "",
        f"{_TRACKING_TEST}::test_reconnect_resumes_without_a_gap",
    ),
    Bound(
        "characters of a user's name, and of a password",
        (
            "dynamo_shop.services.user.logic:NAME_CHARS_MAX",
            "dynamo_shop.services.user.passwords:PASSWORD_CHARS_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        f"{_ACCOUNTS_TEST}::test_invalid_registration_names_the_field",
    ),
    Bound(
        "wrong passwords for an email address",
        ("dynamo_shop.services.user.passwords:ATTEMPTS_MAX",),
        "one attempt per minute; THROTTLED",
        "",
        f"{_ACCOUNTS_TEST}::test_guesses_are_throttled",
    ),
    Bound(
        "emails with a link per hour, for an address or an account",
        ("dynamo_shop.services.user.mails:MAILS_PER_HOUR_MAX",),
        "MAIL_THROTTLED; 429",
        "",
        "unit/dynamo_shop/services/test_shop_recovery.py::test_reset_requests_do_not_reveal_accounts",
    ),
    Bound(
        "passwords waiting to be hashed",
        ("dynamo_shop.services.user.passwords:HASHES_WAITING_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_ACCOUNTS_TEST}::test_password_queue_is_bounded",
    ),
    Bound(
        "saved addresses, and cards, of a user",
        ("dynamo_shop.services.user.logic:SAVED_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_ACCOUNTS_TEST}::test_saved_addresses_are_validated_and_bounded",
    ),
    Bound(
        "products in a wishlist",
        ("dynamo_shop.services.wishlist.servicer:WISHES_MAX",),
        "RESOURCE_EXHAUSTED; concurrent additions may exceed the limit",
        "",
        f"{_ACCOUNTS_TEST}::test_wishlist_is_shared_by_token",
    ),
)
