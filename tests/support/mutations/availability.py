"""Bugs that fail calls after a tolerated fault, with the step that shows each, and its error."""

from scenarios.availability_simulation.scenario import Step

from dynamo.coordination.writes import documents
from dynamo.errors import Code
from dynamo.messages.kv import FAILED
from dynamo.records.markers import is_marker
from dynamo.strong import receipts
from dynamo_client._cluster.calls import Calls
from mutations.mutation import Mutation

_PAUSE = Step("", "", False, 1, "pause", 120, 0, 300)
_on_messages = Calls.on_messages


def _charge_for_refusals(calls, peer, messages):
    """Without a token, the refusal gets a code that no call retries."""

    def charge(message):
        if message[0] == FAILED and message[2] == Code.NOT_SERVING and not calls.retries.spend():
            return (*message[:2], Code.INVALID_REQUEST.value, *message[3:])
        return message

    _on_messages(calls, peer, [*map(charge, messages)])


def _list_entries(record):
    return [value for value in record.values if not is_marker(value)]


MUTATIONS = {
    "leaving a stopping node needs budget": (
        Mutation(
            "After an earlier fault, its refusal reaches the caller.",
            ((Calls, "on_messages", _charge_for_refusals),),
        ),
        _PAUSE._replace(kind="lww", empties_budgets=True, fault="stop", duration_ms=0),
        "use another node",
    ),
    "a busy strong item keeps few receipts": (
        Mutation(
            "The retries after a short pause are too old to deduplicate.",
            ((receipts, "RECEIPTS_MAX", receipts.RECEIPTS_MIN),),
            seed=3,
        ),
        _PAUSE._replace(kind="strong", wear="hot_item", lead_ms=40),
        "too old to deduplicate",
    ),
    "each attempt counts as entries": (
        Mutation(
            "A document is full before it has as many members as it may.",
            ((documents, "siblings", _list_entries),),
        ),
        _PAUSE._replace(kind="crdt", wear="full_item", gap_ms=1200),
        "the document has",
    ),
}
