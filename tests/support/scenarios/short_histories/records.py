"""The histories of an item in a `siblings`, `lww` or `crdt` table.

Each step runs at one node, as with `w=1`. Larger quorums are those steps with merges in between.
"""

from functools import cache, reduce
from itertools import combinations, permutations, product
from typing import NamedTuple

from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records import codec
from dynamo.records import record as records
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import flag_increment, keyed_operation
from dynamo.records.restamping import newest_stamp
from scenarios.short_histories.nodes import SKEW_MS, TTL_MS, Node, Nodes
from scenarios.short_histories.specification import Promise, Write, check_read

START_MS = 1000
BLIND = b"", frozenset()


class Bounds(NamedTuple):
    depth: int
    owners: int = 2
    writes: int = 2
    retries: int = 1
    touches: int = 1
    times_ms: tuple = (TTL_MS + SKEW_MS,)
    """The times that the clocks may jump to. If there is none, nothing has a TTL."""
    keys: tuple = (False, True)
    """Whether a write has an idempotency key."""
    skew: bool = False
    """Whether the first node's clock is ahead."""
    fallback: bool = False
    """Whether a non-owner coordinates too."""
    fences: bool = False
    collection: bool = False
    """Whether tombstones are collected, and the first record may arrive again at any time."""
    old_merges: bool = False
    """Whether a merge may restore only the payloads of shared dots, as in release 0.6.0."""
    operations_max: int = 64
    late_touch: bool = False
    """Whether an attempt of a touch is delayed, while its caller goes on to write."""
    hedged: bool = False
    """Whether every attempt is sent as a retry. None may then take effect twice, however late."""


class State(NamedTuple):
    nodes: tuple
    known: tuple
    """For each node, the numbers of the writes that have reached it."""
    writes: tuple = ()
    now_ms: int = START_MS
    touches: int = 0
    context: tuple = BLIND
    """The last writer's context, with the writes that it covers."""
    delayed: tuple = ()
    """A record in transit, with the writes that it has."""
    late_touch: tuple = ()
    """The scope of a touch in transit, and the number of writes before it."""


class RecordHistories:
    def __init__(self, kind, bounds):
        self.kind, self.bounds, self.code = kind, bounds, Nodes(kind, bounds.operations_max)
        self.is_document = self.code.rule == "crdt"
        nodes = tuple(Node(f"n{at + 1}") for at in range(bounds.owners + bounds.fallback))
        self.start = State(nodes, (frozenset(),) * len(nodes))
        self._check_join = cache(self._check_join)
        self._check_one_round = cache(self._check_one_round)

    def check(self, before, state):
        """Return what is wrong with the state, or with merges of its records and the previous."""
        merged = self._merge_all(state)
        watermark = max(self.code.decode(merged).floor, *[node.floor for node in state.nodes])
        forgotten = 0 if self.bounds.hedged else watermark
        for now_ms in {state.now_ms, self._read_clock(state, 0)}:
            read = self.code.read(merged, now_ms)
            if problem := check_read(self.kind, state.writes, read, now_ms, forgotten):
                return f"{problem}: {read} at {now_ms - START_MS} ms"
        if any(write.is_retry_forgotten(watermark) for write in state.writes):
            return None
        owners = () if self.is_document else enumerate(state.nodes[: self.bounds.owners])
        for (at, node), (_, other) in permutations(owners, 2):
            now_ms = self._read_clock(state, at)
            if problem := self._check_one_round(node.data, other, merged, now_ms):
                return f"{problem}, at {node.name}"
        copies = [node.data for node in before.nodes + state.nodes]
        return self._check_join(frozenset(filter(None, copies)))

    def _check_one_round(self, local, other, merged, now_ms):
        """Check a get and touch that sends its extended `local` copy without reading `other`."""
        code, ttl_ms = self.code, 2 * TTL_MS
        if not (sent := code.touch(local, now_ms, ttl_ms)):
            return None
        if not {*code.read(code.merge(merged, sent), now_ms)} <= {*code.read(merged, now_ms)}:
            return "an unconfirmed touch revives a value"
        if code.confirms(other, sent, local):
            after_read = code.touch(code.merge(local, other.data), now_ms, ttl_ms)
            for time_ms in now_ms, now_ms + ttl_ms - 1:
                if code.read(sent, time_ms) != code.read(after_read, time_ms):
                    return "a touch of one round differs from one of two"
        return None

    def _check_join(self, copies):
        join = self.code.merge

        def count_versions(*results):
            found = [self.code.decode(each) for each in results]
            if any(each.floor for each in found):  # replicas prune retry marks at different times
                found = [each._replace(retried=()) for each in found]
            if self.bounds.old_merges:
                found = [records.restore_payloads(each) for each in found]
            marks = map(codec.compute_mark, found)
            return len({*zip(marks, [each.values for each in found], strict=True)})

        for a, b in combinations(copies, 2):
            if count_versions(ab := join(a, b), join(b, a), join(ab, a), join(ab, b)) > 1:
                return "merge is not commutative or not idempotent"
        for a, b, c in combinations(copies, 3):
            if count_versions(join(join(a, b), c), join(join(b, c), a), join(join(c, a), b)) > 1:
                return "merge is not associative"
        return None

    def list_steps(self, state):
        """Yield a description of each possible step, and the state after it."""
        for time_ms in self.bounds.times_ms if state.writes else ():
            if START_MS + time_ms > state.now_ms:
                yield f"wait until {time_ms} ms", state._replace(now_ms=START_MS + time_ms)
        for at, node in enumerate(state.nodes):
            steps = [self._list_writes(state, at), self._list_transfers(state, at)]
            if node.data:
                steps.append(self._list_expiry_steps(state, at))
            if at < self.bounds.owners:
                steps += self._list_fences(state, at), self._list_collections(state, at)
                steps.append(self._list_late_touches(state, at))
            for text, after in (step for each in steps for step in each):
                yield f"{node.name}: {text}", after

    def _list_new_writes(self, state, at):
        if len(state.writes) == self.bounds.writes:
            return
        contexts = (
            {BLIND: "", state.context: "the last context"} if state.context[0] else {BLIND: ""}
        )
        for node, known in zip(state.nodes[: self.bounds.owners], state.known, strict=False):
            if node.data:
                contexts[self.code.read_context(node.data), known] = f"a context of {node.name}"
        actions = {"siblings": ("put", "delete"), "lww": ("put", "delete"), "register": ("put",)}
        actions = actions.get(self.kind, ("put", "delete", "remove"))
        ttls, stamp = {False, bool(self.bounds.times_ms)}, self._issue_stamp(state, at)
        for action, has_ttl, has_key, seen in product(actions, ttls, self.bounds.keys, contexts):
            needs_context = action != "put"
            if bool(seen[0]) != needs_context and (needs_context or self.is_document):
                continue
            if not (has_ttl and action == "delete"):
                options = (
                    ["a TTL"] * has_ttl + ["a key"] * has_key + [contexts[seen]] * bool(seen[0])
                )
                text = ", ".join([f"{action} {len(state.writes)}", *options])
                yield text, Write(action, has_ttl, has_key, *seen, stamp)

    def _list_writes(self, state, at):
        found = [(text, len(state.writes), new) for text, new in self._list_new_writes(state, at)]
        may_retry = sum(max(write.sent - 1, 0) for write in state.writes) < self.bounds.retries
        for number, write in enumerate(state.writes):
            if may_retry or not write.sent:
                found.append((f"send {number} again", number, write))
        for text, number, write in found:
            # A non-owner cannot look up a key, and refuses what may be fenced or collected.
            is_old = write.first_stamp <= max(node.floor for node in state.nodes)
            if at < self.bounds.owners or not (write.has_key or write.is_ruled_out or is_old):
                yield text, self._attempt(state, at, number, write)

    def _attempt(self, state, at, number, write):
        node, now_ms = state.nodes[at], self._read_clock(state, at)
        stamp = self._issue_stamp(state, at) if write.has_key else write.first_stamp
        request = (
            write.context,
            self.code.encode_payload(write.action, number),
            self._build_id(write, number, stamp),
            write.has_key
            or self.bounds.hedged
            or write.sent > 0
            or stamp <= node.floor,  # a first attempt has a deadline
            TTL_MS * write.has_ttl,
        )
        after, context = self.code.put(node, *request, now_ms, at < self.bounds.owners)
        write = write._replace(sent=write.sent + 1)
        writes = [*state.writes[:number], write, *state.writes[number + 1 :]]
        if after.issued == node.issued:  # refused, or recognized as a repeat
            return _store(state, at, after, writes=tuple(writes))
        seen_stamp = codec.parse_context(write.context).stamp if write.context else 0
        rank = max(stamp, seen_stamp + 1), stamp
        is_reapplied = write.is_reapplied or (write.has_key and number in state.known[at])
        stamps = tuple(sorted({*write.stamps, rank}))
        writes[number] = write._replace(stamps=stamps, is_reapplied=is_reapplied)
        until_ms = end_ms = now_ms + TTL_MS if write.has_ttl else NEVER
        if at == self.bounds.owners and write.has_ttl:  # it counts from the first attempt
            until_ms = min(end_ms, (stamp >> LOGICAL_BITS) + TTL_MS) - SKEW_MS
        if self.is_document and write.action != "delete":
            local = self.code.read(node.data, now_ms + 2 * SKEW_MS)
            writes[number] = writes[number]._replace(gone_from_ms=max(write.gone_from_ms, end_ms))
            for other, each in enumerate(writes):
                is_live = any(now_ms < promise.until_ms for promise in each.promises)
                if other in local or (is_live and write.has_ttl):
                    promise = Promise(min(each.stamps), until_ms, other not in local)
                    writes[other] = self._promise(writes[other], promise, end_ms)
        if write.action == "put":
            writes[number] = self._promise(writes[number], Promise(rank, until_ms), end_ms)
        learned = frozenset({number, *write.replaces})
        changes = {"writes": tuple(writes)}
        if len(writes) < self.bounds.writes and not self.is_document:
            changes["context"] = context, learned
        else:
            changes["context"] = BLIND
        if self.bounds.collection and not state.delayed:
            changes["delayed"] = after.data, state.known[at] | learned
        return _store(state, at, after, learned, **changes)

    def _promise(self, write, promise, end_ms):
        if self.is_document:  # a fast clock may start the next generation this early
            promise = promise._replace(until_ms=promise.until_ms - 2 * SKEW_MS)
        gone_from_ms = max(write.gone_from_ms, end_ms)
        promises = write.promises if write.is_reapplied else write.promises | {promise}
        return write._replace(promises=promises, gone_from_ms=gone_from_ms)

    def _list_expiry_steps(self, state, at):
        node, now_ms, owners = state.nodes[at], self._read_clock(state, at), self.bounds.owners
        if not self.code.decode(node.data).expiries:
            return
        if not self.is_document:
            data = self.code.strip(node.data, now_ms - SKEW_MS)
            yield "strip", _store(state, at, node._replace(data=data))
        if at == owners:
            return
        copies = tuple(each.data for each in state.nodes)
        co_owners, hints = copies[:at] + copies[at + 1 : owners], copies[owners:]
        if (after := self.code.reap(node, co_owners, hints, now_ms - SKEW_MS)) != node:
            learned = () if self.is_document else frozenset().union(*state.known[:owners])
            yield "reap", _store(state, at, after, learned)
        for ttl_ms in (2 * TTL_MS, 0) if state.touches < self.bounds.touches else ():
            if data := self.code.touch(node.data, now_ms, ttl_ms):
                writes = self._extend(state, node, now_ms, now_ms + ttl_ms if ttl_ms else NEVER)
                changes = {"writes": writes, "touches": state.touches + 1}
                yield f"touch by {ttl_ms}", _store(state, at, node._replace(data=data), **changes)

    def _list_late_touches(self, state, at):
        """A late attempt promises nothing, and may extend only the writes that came before it."""
        node, now_ms = state.nodes[at], self._read_clock(state, at)
        if not state.late_touch:
            for stamp in (1, self._issue_stamp(state, -1) - 1) if self.bounds.late_touch else ():
                touch = self.code.confirm(node.data, stamp, now_ms), len(state.writes)
                yield f"delay a touch stamped {stamp}", state._replace(late_touch=touch)
            return
        scope, count = state.late_touch
        if data := self.code.touch(node.data, now_ms, 0, scope):
            writes, known = list(state.writes), state.known[at]
            deleted = [writes[each].replaces for each in known if writes[each].action == "delete"]
            for number in known.intersection(range(count)).difference(*deleted):
                if writes[number].action != "delete":
                    writes[number] = writes[number]._replace(gone_from_ms=NEVER)
            yield "deliver it", _store(state, at, node._replace(data=data), writes=tuple(writes))

    def _extend(self, state, node, now_ms, end_ms):
        """Return the writes with the promise of a touch, which is for the values that it found."""
        found = self.code.read(node.data, now_ms + SKEW_MS * (1 + self.is_document))
        held = {records.operation_stamp(v.operation) for v in self.code.decode(node.data).values}
        writes = list(state.writes)
        for number, write in enumerate(writes):
            if number in found:
                rank = max([each for each in write.stamps if each[1] in held] or write.stamps)
                writes[number] = self._promise(write, Promise(rank, end_ms), end_ms)
        return tuple(writes)

    def _list_transfers(self, state, at):
        node, owners = state.nodes[at], state.nodes[: self.bounds.owners]
        if node not in owners:
            return
        sources = [(each.name, each.data, state.known[i]) for i, each in enumerate(state.nodes)]
        for name, data, known in sources + [("the first put", *state.delayed)] * bool(
            state.delayed
        ):
            if data and name != node.name:
                yield f"merge from {name}", _store(state, at, self.code.receive(node, data), known)
            if data and node.data and self.bounds.old_merges and not self.is_document:
                after = node._replace(data=self.code.merge_by_dot(node.data, data))
                yield f"old merge from {name}", _store(state, at, after, known)
        if self.kind == "counter" and all(each.data == node.data for each in owners):
            yield "confirm", _store(state, at, node._replace(confirmed=node.issued))

    def _list_fences(self, state, at):
        """Look up the outcome of a write that no node has. Its fence then spreads by merges."""
        if not self.bounds.fences:
            return
        for text, write in self._list_new_writes(state, at):
            number, merged = len(state.writes), self._merge_all(state)
            operation = self._build_id(write, number, write.first_stamp)
            after = self.code.fence(state.nodes[at], merged, operation)
            learned, writes = frozenset().union(*state.known), (*state.writes, write)
            yield f"fence {text}", (fenced := _store(state, at, after, learned, writes=writes))
            for other in range(self.bounds.owners):
                node = self.code.receive(fenced.nodes[other], after.data)
                fenced = _store(fenced, other, node, learned)
            writes = (*state.writes, write._replace(is_ruled_out=True))
            yield f"fence everywhere {text}", fenced._replace(writes=writes)

    def _list_collections(self, state, at):
        """Remove a tombstone that every owner has seen."""
        node, record = state.nodes[at], self.code.decode(state.nodes[at].data)
        is_deleted = not record.expiries and not any(value.payload for value in record.values)
        if not (self.bounds.collection and node.data and is_deleted):
            return
        seen = tuple(record.history.vector.items())
        if seen == node.seen or all(each.data == node.data for each in state.nodes):
            state = state._replace(nodes=tuple(each._replace(seen=seen) for each in state.nodes))
            floor = max(node.floor, newest_stamp(record))
            yield "collect", _store(state, at, node._replace(data=None, floor=floor, seen=seen))

    def _build_id(self, write, number, stamp):
        if not write.has_key:
            return records.operation_id(stamp, 1, number)
        operation = keyed_operation(stamp, b"%d" % number)
        is_increment = self.kind == "counter" and write.action == "put"
        return flag_increment(operation) if is_increment else operation

    def _issue_stamp(self, state, at):
        sequence = len(state.writes) + sum(write.sent for write in state.writes)
        return (self._read_clock(state, at) << LOGICAL_BITS) + 1 + 2 * sequence

    def _read_clock(self, state, at):
        return state.now_ms + SKEW_MS * (self.bounds.skew and at == 0)

    def _merge_all(self, state):
        return reduce(self.code.merge, [node.data for node in state.nodes])


def _store(state, at, node, learned=(), **changes):
    nodes, known = list(state.nodes), list(state.known)
    nodes[at], known[at] = node, known[at].union(learned)
    return state._replace(nodes=tuple(nodes), known=tuple(known), **changes)
