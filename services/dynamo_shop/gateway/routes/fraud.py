"""Fraud reviews, rules and models, all for staff."""

from dynamo_shop.gateway.route import ALL, USER_ID, Route

LIST_REVIEWS = Route(
    "GET /api/admin/fraud/reviews",
    "fraud.ListReviews",
    "administer",
    "List the orders that await a decision.",
    accept=("page_token",),
)
DECIDE = Route(
    "POST /api/admin/fraud/reviews/{order_id}",
    "fraud.Decide",
    "administer",
    "Approve or block an order in review.",
    accept=("approve", "note"),
    bind={"decided_by": USER_ID},
    lane="checkout",
)
ROUTES = (
    LIST_REVIEWS,
    DECIDE,
    Route(
        "GET /api/admin/fraud/assessments/{order_id}",
        "fraud.GetAssessment",
        "administer",
        "Get an order's score and reasons.",
    ),
    Route("GET /api/admin/fraud/rules", "fraud.GetRules", "administer", "Get the fraud rules."),
    Route(
        "PUT /api/admin/fraud/rules",
        "fraud.PutRules",
        "administer",
        "Replace the fraud rules.",
        accept=ALL,
    ),
    Route(
        "GET /api/admin/fraud/models",
        "fraud.GetModels",
        "administer",
        "Get the active and shadow models. The bundled one was trained on synthetic orders.",
    ),
    Route(
        "PUT /api/admin/fraud/models",
        "fraud.PutModels",
        "administer",
        "Replace the active and shadow models.",
        accept=ALL,
    ),
)
