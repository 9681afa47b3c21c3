"""The limits of the gateway and of accounts, each with its behaviour at the limit and its test."""

from bounds.bound import Bound

_ACCOUNTS_TEST = "unit/dynamo_shop/test_shop_accounts.py"
_REST_TEST = "unit/dynamo_shop/test_shop_gateway_rest.py"

SHOP_GATEWAY: tuple[Bound, ...] = (
    Bound(
        "bytes of an HTTP request's head, and of its body",
        ("dynamo_shop.gateway.guard:HEAD_BYTES_MAX", "dynamo_shop.gateway.route:BODY_BYTES_MAX"),
        "431; 413. Uploads have their own limit",
        "",
        f"{_REST_TEST}::test_size_limits",
    ),
    Bound(
        "connections to a gateway",
        ("dynamo_shop.gateway.server:CONNECTIONS_MAX",),
        "503",
        "",
        f"{_REST_TEST}::test_connection_limits",
    ),
    Bound(
        "invalid fields in one error",
        ("dynamo_shop.gateway.parsing:PROBLEMS_MAX",),
        "the rest are left out",
        "",
        f"{_REST_TEST}::test_bad_input_names_its_fields_and_changes_nothing",
    ),
    Bound(
        "characters of a user's name, and of a password",
        (
            "dynamo_shop.user.logic:NAME_CHARS_MAX",
            "dynamo_shop.user.passwords:PASSWORD_CHARS_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        f"{_ACCOUNTS_TEST}::test_invalid_registration_names_the_field",
    ),
    Bound(
        "wrong passwords for an email address",
        ("dynamo_shop.user.passwords:ATTEMPTS_MAX",),
        "one attempt per minute; THROTTLED",
        "",
        f"{_ACCOUNTS_TEST}::test_guesses_are_throttled",
    ),
    Bound(
        "passwords waiting to be hashed",
        ("dynamo_shop.user.passwords:HASHES_WAITING_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_ACCOUNTS_TEST}::test_password_queue_is_bounded",
    ),
    Bound(
        "saved addresses, and cards, of a user",
        ("dynamo_shop.user.logic:SAVED_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_ACCOUNTS_TEST}::test_saved_addresses_are_validated_and_bounded",
    ),
    Bound(
        "products in a wishlist",
        ("dynamo_shop.wishlist.servicer:WISHES_MAX",),
        "RESOURCE_EXHAUSTED; concurrent additions may exceed the limit",
        "",
        f"{_ACCOUNTS_TEST}::test_wishlist_is_shared_by_token",
    ),
)
