"""An in-memory cluster with authorization, whose clients pass through each node's guard."""

from dataclasses import replace
from functools import partial
from typing import Any

from dynamo.config import SecurityConfig, TlsConfig, builtin
from dynamo.coordination.identity import Identity
from dynamo.errors import Code
from dynamo.messages.events import Received
from dynamo.messages.kv import GET, Failed, Get
from dynamo.messages.security import POLICY_COMMAND, PolicyCommand
from dynamo.model.types import NodeId, TableId
from dynamo.security.access_keys import RANDOM_BYTES, AccessKey
from dynamo.security.guard import REVIEWED, AuthSession, Guard
from dynamo.security.principals import Credentials
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import Engine
from dynamo.testing.cluster.in_memory import CART, CLIENT, InMemoryCluster

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def login(user: str = "", key: AccessKey | None = None) -> AuthSession:
    """Return a connection with a certificate, an access key or neither."""
    return AuthSession(Credentials(user, access_key=key.reveal() if key else "", address="test"))


def make_key(number: int = 1) -> AccessKey:
    return AccessKey.generate(bytes([number]) * RANDOM_BYTES)


class GuardedCluster(InMemoryCluster):
    def __init__(self, nodes: int = 1, mode: Any = "required") -> None:
        security = SecurityConfig(tls=TlsConfig(), authorization=mode)
        super().__init__(replace(builtin(nodes), partitions=16, security=security))
        self.guards: dict[NodeId, Guard] = {}
        self._boots = 1
        self.start_all()
        self.link_all()
        self.settle()

    def start_node(self, identity: Identity, store: Engine, **options: Any) -> None:
        super().start_node(identity, store, **options)
        name = identity.node
        core = self.cores[name]
        metrics, now = core.kernel.state.metrics, partial(self.now, name)
        self.guards[name] = Guard(core.policies, core.audit, metrics, core.config, core.epoch, now)

    def restart(self, name: NodeId, *, wipe: bool = False) -> None:
        """Restart a node without links, with its store or an empty one."""
        self.stop_node(name, "restart")
        self._boots += 1
        identity = Identity(name, "0mwp3ecrt", self._boots, 0, self.ring.partitions)
        self.start_node(identity, MemoryEngine() if wipe else self.stores[name])

    def request(self, session: AuthSession, message: Any, at: NodeId = N1) -> Any:
        """Send a message with a new id, and return the response, or None if there is none yet."""
        if "id" in message._fields:
            message = message._replace(id=self.next_id())
        accepted, refusals = self.guards[at].admit(session, [tuple(message)])
        self.feed(at, Received(CLIENT, accepted))
        self.settle()
        self.guards[at].use_tables(self.cores[at].config, self.cores[at].epoch)
        response = refusals[0] if refusals else self.response(session, message[1], at)
        self.settle()
        return response

    def response(self, session: AuthSession, id: int, at: NodeId = N1) -> Any:
        """Return the response to an earlier request, as its sender gets it."""
        response = self.answers.pop(id, None)
        return self.guards[at].review(session, response) if type(response) in REVIEWED else response

    def command(self, action: str, *fields: object, at: NodeId = N1) -> Any:
        """Run a policy command as root, and return its response."""
        return self.request(login("root"), PolicyCommand(POLICY_COMMAND, 0, action, fields), at)

    def run(self, action: str, *fields: object, at: NodeId = N1) -> None:
        """Run a policy command that must succeed."""
        response = self.command(action, *fields, at=at)
        assert response.verdict == "done", response

    def add_user(self, user: str, *grants: tuple[str, str, bytes]) -> AuthSession:
        """Create a user with a role of the same name, and return a connection of that user."""
        self.run("create role", user)
        for grant in grants:
            self.run("grant", user, *grant)
        self.run("create user", user, (user,))
        return login(user)

    def read(
        self, session: AuthSession, key: bytes = b"k", table: TableId = CART, at: NodeId = N1
    ) -> Code | None:
        """Get an item, and return the failure's code if there is one."""
        response = self.request(session, Get(GET, 0, 1000, 0, table, key, b"", 1), at)
        return Code(response.code) if isinstance(response, Failed) else None

    def elapse(self, duration_ms: float) -> None:
        self.now_ms += duration_ms
        self.fire_timers()
        self.settle()
