"""The transaction service's `Caller` on a node's guard."""

from collections.abc import Sequence

from dynamo.messages.permissions import Access, Need
from dynamo.model.system_tables import LOG, TOKENS
from dynamo.security import transactional
from dynamo.security.guard import AuthSession, Guard
from dynamo.security.token_scopes import make_private
from dynamo.transactions.schema import LogInfo


class GuardedCaller:
    def __init__(self, guard: Guard, session: AuthSession) -> None:
        self._guard, self._session = guard, session
        self._principal = guard.find_principal(session)
        self.user = self._principal.name if self._principal else ""

    def admit(self, action: str, needs: Sequence[Need]) -> None:
        if (failure := self._guard.check_needs(self._session, action, needs)) is not None:
            raise failure.error()

    def may_see(self, table: str) -> bool:
        return self._guard.may_see(self._session, table)

    def may_read_former(self, log: LogInfo) -> bool:
        if not self._guard.is_enforcing or self._has_direct(LOG, f"{log.table}/", Access.READ):
            return True
        key_id = self._session.credentials.access_key.partition(":")[0]
        reader = key_id or transactional.name_certificate(self.user)
        return transactional.is_reader(reader, log.readers)

    def list_readers(self, table: str) -> bytes:
        return self._guard.list_readers(table)

    def scope_token(self, token: bytes) -> tuple[bytes, bytes]:
        if self._principal is None:
            return token, b""
        private = make_private(token, self.user)
        if self._has_direct(TOKENS, "", Access.WRITE):
            return token, private
        return private, token if self._guard.has_shared_tokens(self.user) else b""

    def record(self, action: str, result: str, table: str) -> None:
        self._guard.record_action(self._session, action, result, repr([table]))

    def _has_direct(self, table: str, key: str, access: Access) -> bool:
        prefixes = self._principal.prefixes(table, access) if self._principal else ()
        return key.encode().startswith(prefixes)


class SingleRequestCaller(GuardedCaller):
    """May be admitted before its request is converted; the service's admission is then free."""

    _admitted: tuple[str, Sequence[Need]] | None = None

    def admit(self, action: str, needs: Sequence[Need]) -> None:
        if self._admitted != (action, needs):
            super().admit(action, needs)
            self._admitted = action, needs
