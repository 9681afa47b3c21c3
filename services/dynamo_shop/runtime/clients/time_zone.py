"""The shop's time zone."""

from datetime import UTC, tzinfo

from dynamo_protos.shop import shipping_pb2, shipping_pb2_grpc
from dynamo_shop.domain.time_zones import parse_time_zone
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons


async def load_time_zone(peers: Peers, timeout_ms: float) -> tzinfo:
    """Return UTC if the shop has no shipping service. Raises PeerFailed."""
    stub = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
    with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
        rates = await call_peer(stub.GetRates, shipping_pb2.GetRatesRequest(), timeout_ms)
        return parse_time_zone(rates.time_zone)
    return UTC
