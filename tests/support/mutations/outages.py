"""Bugs of partial reads, with the outage that shows each, and the problem that is reported."""

from dynamo.coordination.reads import get
from dynamo.coordination.reads.sloppy_read import ReadVerdict, SloppyRead
from mutations.mutation import Mutation

_live_payloads = get.live_payloads
_conclude = SloppyRead.conclude
_hidden: list[bool] = []


def _awaits_only_prompt_nodes(sloppy, read, now_ms):
    return any(not sloppy._state.peers.is_overdue(node, now_ms) for node in read.pending)


def _conclude_and_hide(sloppy, read, now_ms):
    """Let the empty fallback node's answer decide the values, but not the context."""
    verdict = _conclude(sloppy, read, now_ms)
    _hidden.extend([True] * (verdict is ReadVerdict.PARTIAL))
    return verdict


def _list_unless_hidden(*arguments):
    return () if _hidden and _hidden.pop() else _live_payloads(*arguments)


MUTATIONS = {
    "empty fallback nodes never count": (
        Mutation(
            "Reads fail beside R nodes.", ((SloppyRead, "_meets_r_and_pr", lambda *_: False),)
        ),
        ("c1", "c1", "dead", "frozen", "c2"),
        "get of cart/read . with .* failed",
    ),
    "a slow owner counts as gone": (
        Mutation(
            "Empty fallback nodes outvote it.",
            ((SloppyRead, "_awaits_answer", _awaits_only_prompt_nodes),),
            seed=2,
        ),
        ("dead", "c1", "dead", "hidden", "c1"),
        "reported a reachable owner's value as missing",
    ),
    "a partial result omits what its context covers": (
        Mutation(
            "The next update replaces additions that it has not seen.",
            (
                (SloppyRead, "conclude", _conclude_and_hide),
                (get, "live_payloads", _list_unless_hidden),
            ),
        ),
        ("c1", "c1", "c2", "c2", "c2"),
        "has lost the additions",
    ),
}
