"""Bounds of the web console."""

from bounds.bound import Bound

CONSOLE: tuple[Bound, ...] = (
    Bound(
        "traffic samples kept for each node",
        ("dynamo_node.observability.traffic:SAMPLES_MAX",),
        "the oldest are dropped",
        "",
        "unit/dynamo_node/test_traffic_history.py::test_oldest_samples_are_dropped",
    ),
    Bound(
        "samples of a node's size and lags",
        ("dynamo_node.observability.backlogs:SAMPLES_MAX",),
        "the oldest are dropped",
        "",
        "unit/dynamo_client/cli/test_doctor_backlogs.py::test_growth_is_measured_and_forgotten",
    ),
    Bound(
        "links from the console to members",
        ("dynamo_node.api.console.data.members:LINKS_MAX",),
        "pages wait for a free link, until their timeout",
        "",
        "unit/dynamo_node/console/test_console_pages.py::test_links_to_members_are_bounded",
    ),
    Bound(
        "transactional tables that one console page describes",
        ("dynamo_node.api.console.app:TABLES_SHOWN",),
        "the others are on the next page",
        "",
        "unit/dynamo_node/console/test_console_transactional.py::test_tables_are_paged",
    ),
    Bound(
        "cursor in a link of the console",
        ("dynamo_node.api.console.data.transactions:CURSOR_BYTES_MAX",),
        "the next page reads the last item's indexed fields again",
        "",
        "unit/dynamo_node/console/test_console_transactional.py"
        "::test_links_work_for_the_longest_keys",
    ),
    Bound(
        "browser sessions",
        ("dynamo_node.api.console.sessions:SESSIONS_MAX",),
        "the oldest ends",
        "",
        "unit/dynamo_node/console/test_console_roles.py::test_sessions_expire_and_are_bounded",
    ),
)
