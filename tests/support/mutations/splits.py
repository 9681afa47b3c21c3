"""Bugs by which a partial read costs a write, with the cut that shows each, and its problem."""

from dataclasses import replace

from scenarios.split_simulation import scenario
from scenarios.split_simulation.scenario import ISOLATION, LINKS, SPLIT

from dynamo.config import builtin
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes import touch
from dynamo.records import hidden_values
from dynamo_client import Table
from dynamo_client._requests import coordinated, operations
from mutations.mutation import Mutation

_select_hidden = hidden_values._select_hidden


def _spare_only_documents(record, rule, now_ms):
    return _select_hidden(record, rule, now_ms) if rule == "crdt" else []


def _touch_at_once(self, body, pr, place, w, deadline_ms):
    return self._send_touch(operations.TOUCH, body, pr, place, w, deadline_ms)


def _build_sloppy_config(nodes):
    config = builtin(nodes)
    return replace(config, tables=tuple(replace(each, sloppy=True) for each in config.tables))


MUTATIONS = {
    "an lww update reads one owner": (
        Mutation(
            "It undoes a sign-out, or another update.",
            ((Table, "_for_rewrite", lambda _, handle, **options: handle),),
        ),
        SPLIT,
        "after healing, login/.* (after its sign-out|has lost the updates)",
    ),
    "a context covers a hidden value": (
        Mutation(
            "An update erases a cart that was touched on the other side.",
            ((hidden_values, "_select_hidden", _spare_only_documents),),
        ),
        SPLIT,
        "cart/.* has lost the products",
    ),
    "the first partial answer is final": (
        Mutation(
            "A node that has lost its links overrules the owners that the client reaches.",
            ((coordinated, "PARTIAL_RESPONSES", ()),),
        ),
        LINKS,
        "is partial, although",
    ),
    "a touch starts with one owner": (
        Mutation(
            "It finds a session whose sign-out the other owners have.",
            ((operations.Operations, "_touch_owners_first", _touch_at_once),),
        ),
        LINKS,
        ": touch of login/.* after its sign-out",
    ),
    "a touch reports a partial miss": (
        Mutation(
            "A cart that is alive on the other side counts as gone.",
            ((touch, "_is_partial", lambda _: False),),
        ),
        SPLIT,
        "reports a miss",
    ),
    "the hint of a touch counts as an owner": (
        Mutation(
            "One stale copy answers twice.", ((touch, "add_touch_flag", lambda record: record),)
        ),
        SPLIT,
        "get_at_r of login/.* after its sign-out",
    ),
    "a worker counts as a peer": (
        Mutation(
            "A returning node answers before the other owners have connected.",
            ((CoordinatorState, "is_cut_off", lambda state: not state.peers.up),),
        ),
        ISOLATION,
        "is partial, although",
    ),
    "the shipped session table is sloppy": (
        Mutation(
            "The other side accepts a session after its sign-out.",
            ((scenario, "builtin", _build_sloppy_config),),
        ),
        SPLIT,
        "of session/",
    ),
}
