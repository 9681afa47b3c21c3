"""A customer's notifications."""

from dynamo_shop.gateway.route import USER_ID, Route

_FIELDS = ("mail", "phone", "push_token", "muted")

ROUTES = (
    Route(
        "GET /api/me/notifications",
        "notification.ListNotifications",
        "use_account",
        "List your notifications of the last 30 days, newest first.",
        accept=("limit", "page_token"),
        bind={"user_id": USER_ID},
    ),
    Route(
        "GET /api/me/notification-preferences",
        "notification.GetPreferences",
        "use_account",
        "Get your notification preferences.",
        bind={"user_id": USER_ID},
    ),
    Route(
        "PUT /api/me/notification-preferences",
        "notification.PutPreferences",
        "use_account",
        "Replace your notification preferences.",
        accept=tuple(f"preferences.{name}" for name in _FIELDS),
        bind={"preferences.user_id": USER_ID},
    ),
)
