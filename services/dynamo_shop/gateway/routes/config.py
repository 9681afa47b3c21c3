"""Feature flags and run-time settings, for staff. They stay reachable during an overload."""

from dynamo_shop.gateway.route import Route

GET_CONFIG = Route(
    "GET /api/admin/settings",
    "config.GetConfig",
    "administer",
    "List the flags and settings.",
    lane="checkout",
)
SET_SETTING = Route(
    "PUT /api/admin/settings/{name}",
    "config.SetSetting",
    "administer",
    "Change a flag or setting. An empty value restores its default.",
    accept=("value", "expected_version"),
    lane="checkout",
)
ROUTES = (GET_CONFIG, SET_SETTING)
