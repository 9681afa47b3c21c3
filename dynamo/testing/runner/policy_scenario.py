"""One simulated run in which an operator creates and revokes access keys under faults.

After healing, all members must have the same policy, with every acknowledged creation and
revocation. No audit log may report a mismatch unless its node lost data.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from dynamo.config import SecurityConfig, TlsConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.kernel.node_core import NodeCore
from dynamo.messages.events import Tick
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.messages.security import POLICY_COMMAND, PolicyCommand, PolicyResponse
from dynamo.security.access_keys import RANDOM_BYTES, AccessKey
from dynamo.security.audit.chain import ACTIONS, Head, verify_log
from dynamo.security.audit.log import AuditLog
from dynamo.security.policy import Key
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import World
from dynamo.testing.faults.scheduler import KINDS, FaultScheduler
from dynamo.testing.runner.scenario import LIMIT_MS, STEP_MS, ScenarioConfig, build_cluster_config
from dynamo.testing.workloads.calls import Calls

COMMANDS, PAUSE_MS, TIMEOUT_MS, SPARES = 60, 80.0, 2500.0, 2
DISKS_KEPT = ("crash", "partition", "one-way", "pause", "flapping", "slow disk")
"""Faults under which every node keeps what it has synced."""


class PolicyScenario:
    def __init__(self, seed: int, kinds: tuple[str, ...] = KINDS) -> None:
        self._world, self._kinds = World(seed), kinds
        self._rng = self._world.rng("operator")
        config = build_cluster_config(ScenarioConfig(), self._rng.choice((3, 4, 5)) + SPARES)
        config = replace(config, security=SecurityConfig(tls=TlsConfig(), authorization="required"))
        self._cluster = Cluster(self._world, config, self, spares=SPARES)
        self._calls = Calls(self._cluster, "operator")
        self._faults = FaultScheduler(self._cluster, 4, kinds)
        self._left, self._open, self._has_user = COMMANDS, 0, False
        self.created: list[str] = []
        """Acknowledged keys whose revocation was never attempted."""
        self.revoked: list[str] = []

    def check_reported_outcome(
        self, state: CoordinatorState, request: Put | OutcomeRequest, applied: bool
    ) -> None:
        raise Violation(f"{state.me} responded to {request}, which no client sent")

    def run(self) -> None:
        """Raise Violation if a check fails."""
        for machine in self._cluster.machines.values():
            machine.start()
        self._run_until(self._cluster.is_quiet, "the cluster never starts")
        self._send("create user", ("alice", ()), partial(setattr, self, "_has_user", True))
        self._run_until(lambda: self._has_user, "the user is never created")
        self._faults.begin([self._calls.name])
        self._next_command()
        self._run_until(lambda: not (self._left or self._open), "the commands never finish")
        self._faults.stop()
        self._run_until(self._cluster.is_quiet, "the cluster never heals")
        self._run_until(
            lambda: len({core.policies.policy.encoded for core in self._cores()}) == 1,
            "the policies never converge",
        )
        held = {key.id for key in self._cores()[0].policies.policy.find(Key)}
        if lost := set(self.created) - held:
            raise Violation(f"acknowledged keys are lost: {sorted(lost)}")
        if revived := held.intersection(self.revoked):
            raise Violation(f"revoked keys are valid: {sorted(revived)}")
        if set(self._kinds) <= set(DISKS_KEPT):
            self._check_audit_logs()

    def _next_command(self) -> None:
        if self._left > 1 or self.revoked:  # a run without a revocation would check too little
            self._left -= 1
        if self._left:
            self._world.at(self._rng.random() * PAUSE_MS, self._next_command)
        if self.created and self._rng.random() < 0.4:
            id = self.created.pop(self._rng.randrange(len(self.created)))
            self._send("revoke key", (id,), partial(self.revoked.append, id))
        else:
            key = AccessKey.generate(self._rng.randbytes(RANDOM_BYTES))
            self._create_key(key)

    def _create_key(self, key: AccessKey, attempts: int = 3) -> None:
        """Repeat a command that was not confirmed, as an operator would."""
        retry = partial(self._create_key, key, attempts - 1) if attempts > 1 else None
        on_done = partial(self.created.append, key.id)
        self._send("create key", ("alice", key.reveal()), on_done, on_open=retry)

    def _send(
        self,
        action: str,
        fields: tuple[object, ...],
        on_done: Callable[[], None],
        *,
        on_open: Callable[[], None] | None = None,
    ) -> None:
        def then(response: Any) -> None:
            self._open -= 1
            if isinstance(response, PolicyResponse) and response.verdict == "done":
                on_done()
            elif isinstance(response, PolicyResponse) and response.verdict == "open" and on_open:
                on_open()

        node = self._rng.choice(self._cluster.topology.members)
        if (process := self._cluster.accepting(node)) is not None:
            _audit(process, action)
        self._open += 1
        command = PolicyCommand(POLICY_COMMAND, self._calls.next_id(), action, fields)
        self._calls.call(node, command, then, TIMEOUT_MS)

    def _check_audit_logs(self) -> None:
        for machine in self._cluster.members():
            assert machine.process is not None, "the cluster has healed"
            log = AuditLog(ACTIONS, machine.process.store.engine)
            entries = {number: log.read(number) for number in range(1, log.head.number + 1)}
            if problems := verify_log(entries, log.head, Head()):
                raise Violation(f"false alarm in the audit log of {machine.name}: {problems[0]}")

    def _cores(self) -> list[NodeCore]:
        processes = [machine.process for machine in self._cluster.members()]
        return [process.core for process in processes if process and process.core]

    def _run_until(self, condition: Callable[[], bool], failure: str) -> None:
        while not condition():
            if self._world.now > LIMIT_MS:
                raise Violation(failure)
            self._world.run_until(self._world.now + STEP_MS)


def _audit(process: Process, action: str) -> None:
    """Record an action as the daemon's guard would."""
    assert process.core is not None, "the node accepts connections"
    process.core.audit.record_action("root", "", action, "requested", "", process.clock.instant())
    process.feed(Tick())
