"""The TLS layer between two in-memory transports, with the bytes split at random."""

import asyncio
from collections.abc import Iterator
from itertools import cycle

import pytest
from fakes.memory_transport import MemoryTransport, RecordingProtocol
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import TlsFailed
from dynamo.wire.certificates import CertificateDirectory, issuing
from dynamo.wire.tls import Credentials, Tls, identity_of
from dynamo.wire.tls.credentials import build_context
from dynamo.wire.tls.transport import TlsProtocol


class Pair:
    """A dialer and an acceptor."""

    def __init__(self, client: Tls, server: Tls) -> None:
        self.client, self.server = RecordingProtocol(), RecordingProtocol()
        context = build_context(server, is_server=True)
        self.dialing = MemoryTransport(Credentials(client).dial(self.client))
        self.accepting = MemoryTransport(
            TlsProtocol(self.server, context, is_server=True, among=set())
        )

    def pump(self, sizes: Iterator[int] | None = None) -> None:
        """Deliver until nothing is in flight."""
        while self.dialing.sent or self.accepting.sent:
            for source, target in ((self.dialing, self.accepting), (self.accepting, self.dialing)):
                target.receive(source.take(next(sizes) if sizes else len(source.sent)))


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> CertificateDirectory:
    directory = CertificateDirectory(tmp_path_factory.mktemp("certs"))
    directory.initialize([])
    directory.create_node("n1")
    return directory


@pytest.fixture
def pair(certificates: CertificateDirectory) -> Pair:
    return Pair(certificates.client_files(), certificates.node_files("n1"))


@pytest.mark.compiled
@pytest.mark.slow
@settings(max_examples=25)
@given(
    writes=st.lists(st.tuples(st.booleans(), st.booleans(), st.integers(0, 40_000)), max_size=6),
    sizes=st.lists(st.integers(1, 20_000), max_size=5),
)
def test_bytes_arrive_in_order_and_a_half_close_loses_none(
    certificates: CertificateDirectory, writes: list[tuple[bool, bool, int]], sizes: list[int]
) -> None:
    pair = Pair(certificates.client_files(), certificates.node_files("n1"))
    expected, cuts = {pair.client: b"", pair.server: b""}, cycle([*sizes, 500])
    for number, (from_client, pumps, size) in enumerate(writes):
        source, target = (pair.client, pair.server) if from_client else (pair.server, pair.client)
        data = bytes([number]) * size
        source.transport.writelines([data[:13], data[13:]])
        expected[target] += data
        if pumps:
            pair.pump(cuts)
    pair.pump(cuts)
    pair.server.transport.write_eof()
    pair.client.transport.write(b"last")
    pair.pump(cuts)
    assert pair.client.received == expected[pair.client]
    assert pair.server.received == expected[pair.server] + b"last"
    assert (pair.client.eofs, pair.server.eofs) == (1, 0)
    assert str(identity_of(pair.server.transport)) == "client 'root'"


async def test_a_changed_byte_ends_the_connection(pair: Pair) -> None:
    pair.pump()
    pair.client.transport.write(b"secret")
    assert b"secret" not in pair.dialing.sent
    pair.dialing.sent[-1] ^= 1
    pair.pump()
    pair.accepting.abort()
    await asyncio.sleep(0)
    assert pair.server.received == b""
    assert isinstance(pair.server.lost[0], TlsFailed)


async def test_a_dialer_sends_nothing_to_a_server_with_a_client_certificate(
    certificates: CertificateDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(issuing, "NODE_URI", "https://example.com/")
    pair = Pair(certificates.client_files(), certificates.create_node("web", force=True))
    pair.client.transport.write(b"access key")
    pair.pump()
    await asyncio.sleep(0)
    assert pair.server.received == b""
    assert "certificate of client 'web', not of a node" in str(pair.client.lost[0])
