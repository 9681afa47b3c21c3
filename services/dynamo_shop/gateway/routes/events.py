"""Dead letters, consumer lag and event rules."""

from dynamo_shop.gateway.route import Route

LIST_DEAD_LETTERS = Route(
    "GET /api/admin/dead-letters",
    "events.ListDeadLetters",
    "administer",
    "List the events that their consumers gave up on.",
    accept=("queue", "page_token"),
)
REDRIVE = Route(
    "POST /api/admin/dead-letters/redrive",
    "events.Redrive",
    "administer",
    "Move a queue's dead letters, or one of them, back to it.",
    accept=("queue", "message_id"),
)
LIST_GROUPS = Route(
    "GET /api/admin/topics/{topic}/groups",
    "events.ListGroups",
    "administer",
    "List a topic's consumer groups and their lag.",
)
LIST_RULES = Route(
    "GET /api/admin/event-rules", "events.ListRules", "administer", "List the rules."
)
PUT_RULE = Route(
    "PUT /api/admin/event-rules/{rule_id}",
    "events.PutRule",
    "administer",
    "Copy a topic's matching events to a queue.",
    accept=("topic", "kinds", "attributes", "queue"),
)
DELETE_RULE = Route(
    "DELETE /api/admin/event-rules/{rule_id}", "events.DeleteRule", "administer", "Delete a rule."
)
ROUTES = (LIST_DEAD_LETTERS, REDRIVE, LIST_GROUPS, LIST_RULES, PUT_RULE, DELETE_RULE)
