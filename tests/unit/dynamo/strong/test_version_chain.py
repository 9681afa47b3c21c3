"""Whether members that have left may have decided a version that the others lack."""

import pytest

from dynamo.messages.versions import REPLICA_VERSIONS_RESPONSE, ReplicaVersionsResponse
from dynamo.strong.acceptor import NO_BALLOT, Ballot
from dynamo.strong.ballot_round import VoterSet
from dynamo.strong.chain import VersionChain, VersionQuery

OWNERS = ("n2", "n4")
BASE, NEWEST = Ballot(5, 1, "n1"), Ballot(7, 1, "n2")


@pytest.mark.parametrize(
    ("gone", "versions"), [({"n1", "n1+1"}, ((2, b"new"),)), ({"n1", "n3"}, None)]
)
def test_the_workers_of_one_node_are_no_majority(gone, versions):
    former = frozenset({*OWNERS, *gone})
    query = VersionQuery(NO_BALLOT, NEWEST, 7, VoterSet([OWNERS]), former, frozenset(gone), 4)
    chain, link = VersionChain(query), (NEWEST, 2, b"new", (), BASE)
    for node in OWNERS:
        fields = NEWEST, NEWEST, (link,), True, False
        chain.add_response(node, ReplicaVersionsResponse(REPLICA_VERSIONS_RESPONSE, 1, *fields))
    page = chain.resolve()
    assert (page and page.versions) == versions
