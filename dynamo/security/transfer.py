"""Copies a policy into a backup, and from there into another cluster.

Invariant: an import only adds, and never to an existing user's or role's grants or limits, so it
locks nobody out. No saved key or user gets a grant that it did not have when it was saved.

See design/backups.md#users-and-access-keys.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple, TypeAlias

from msgspec.structs import replace

from dynamo.messages.permissions import Access
from dynamo.security.access_keys import hash_secret
from dynamo.security.commands import check_fact
from dynamo.security.policy import (
    Fact,
    Grant,
    Key,
    Membership,
    Policy,
    Role,
    TableLimit,
    User,
    UserLimit,
)

_Grants: TypeAlias = set[tuple[Access, str, bytes]]


class ImportPlan(NamedTuple):
    """The facts to add, and a sentence on each part of the saved policy that is left out."""

    added: list[Fact]
    skipped: list[str]


def hash_secrets(policy: Policy) -> Policy:
    """Return the policy with a hash in place of each access key's secret."""
    facts = {
        dot: replace(fact, secret=hash_secret(fact.secret)) if isinstance(fact, Key) else fact
        for dot, fact in policy.facts.items()
    }
    return Policy(policy.version, facts)


def plan_import(
    present: Policy, saved: Policy, admins: Collection[str], *, has_users: bool
) -> ImportPlan:
    """Return what to add to `present`. Raises InvalidRequest for a malformed fact.

    `admins` are those of cluster.yml. `has_users` says whether the cluster has authorization.
    """
    for fact in saved.facts.values():
        check_fact(fact)
    limited = {limit.table for limit in present.find(TableLimit)}
    plan = ImportPlan([limit for limit in saved.find(TableLimit) if limit.table not in limited], [])
    now, then = _Subjects(present), _Subjects(saved)
    if not has_users:
        if then.users or then.roles:
            plan.skipped.append(
                "users and roles are left out because authorization is disabled; enable it, then "
                "restore with --only-users"
            )
        return plan
    _plan_roles(now, then, plan)
    key_ids = {key.id for key in present.find(Key)}
    for user, facts in sorted(then.users.items()):
        keys = [fact for fact in facts if isinstance(fact, Key) and fact.id not in key_ids]
        if user in admins:
            plan.skipped.append(f"user {user} is left out because it is in security.admins")
        elif _plan_user(user, now, then, plan):
            plan.added.extend(keys)
    return plan


class _Subjects:
    """A policy's existing users and roles, without the leftovers of dropped ones."""

    def __init__(self, policy: Policy) -> None:
        self.roles: dict[str, _Grants] = {fact.role: set() for fact in policy.find(Role)}
        self.users: dict[str, list[Fact]] = {fact.user: [] for fact in policy.find(User)}
        self.leftovers: defaultdict[tuple[str, str], list[Fact]] = defaultdict(list)
        for fact in dict.fromkeys(policy.facts.values()):
            match fact:
                case Grant(role) | Membership(_, role) if role not in self.roles:
                    self.leftovers["role", role].append(fact)
                case Grant(role, access, table, prefix):
                    self.roles[role].add((access, table, prefix))
                case Membership(user) | Key(user) | UserLimit(user):
                    self.users.get(user, self.leftovers["user", user]).append(fact)

    def find_grants(self, user: str) -> _Grants:
        roles = [fact.role for fact in self.users[user] if isinstance(fact, Membership)]
        return {grant for role in roles for grant in self.roles[role]}


def find_leftovers(present: Policy, added: Sequence[Fact]) -> list[Fact]:
    """Return the facts about dropped users and roles that adding their names would revive."""
    leftovers = _Subjects(present).leftovers
    names = [("user", fact.user) for fact in added if isinstance(fact, User)]
    names += [("role", fact.role) for fact in added if isinstance(fact, Role)]
    return [fact for name in names for fact in leftovers[name]]


def _plan_roles(now: _Subjects, then: _Subjects, plan: ImportPlan) -> None:
    for role, grants in sorted(then.roles.items()):
        if role not in now.roles:
            plan.added.extend([Role(role), *(Grant(role, *grant) for grant in sorted(grants))])
        elif now.roles[role] != grants:
            plan.skipped.append(f"role {role} exists with other grants, which it keeps")


def _plan_user(user: str, now: _Subjects, then: _Subjects, plan: ImportPlan) -> bool:
    """Add a user unless it exists. Return whether its saved keys may be added."""
    saved_grants = then.find_grants(user)
    if user in now.users:
        grants = now.find_grants(user)
        if not grants <= saved_grants:
            plan.skipped.append(f"user {user} exists with further grants, so it gets no saved key")
        elif grants != saved_grants:
            plan.skipped.append(f"user {user} exists with fewer grants, and gets no others")
        return grants <= saved_grants
    plan.added.append(User(user))
    for fact in then.users[user]:
        if isinstance(fact, Membership) and not now.roles.get(fact.role, set()) <= saved_grants:
            plan.skipped.append(f"user {user} is left out of role {fact.role}, which grants more")
        elif not isinstance(fact, Key):
            plan.added.append(fact)
    return True
