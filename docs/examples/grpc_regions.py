"""Region failover and failback with a stock gRPC client: one health-checked channel per region.

regions = RegionChannels("10.0.1.1:7500,10.0.1.2:7500", "10.0.2.1:7500,10.0.2.2:7500")
await KVStub(regions.pick()).Get(request, timeout=1)
"""

import json

import grpc

SERVICE_CONFIG = {
    "loadBalancingConfig": [{"round_robin": {}}],  # the default, pick_first, ignores health
    "healthCheckConfig": {"serviceName": "region"},
}
OPTIONS = [
    ("grpc.service_config", json.dumps(SERVICE_CONFIG)),
    ("grpc.max_reconnect_backoff_ms", 2000),
    # Pings find a frozen or unreachable node, which reports no health.
    ("grpc.keepalive_time_ms", 1000),
    ("grpc.keepalive_timeout_ms", 2000),
    ("grpc.http2.ping_timeout_ms", 2000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", 24 << 20),
    ("grpc.default_authority", "nodes.dynamo.internal"),  # in every node's certificate
]


class RegionChannels:
    def __init__(self, *regions: str, credentials: grpc.ChannelCredentials | None = None) -> None:
        """Each region is a comma-separated list of IPv4 addresses; the preferred one is first."""
        self.channels = [
            grpc.aio.secure_channel(f"ipv4:{each}", credentials, OPTIONS)
            if credentials
            else grpc.aio.insecure_channel(f"ipv4:{each}", OPTIONS)
            for each in regions
        ]

    def pick(self) -> grpc.aio.Channel:
        """Return the first region that has a healthy node. Call this for every request."""
        ready = [channel for channel in self.channels if self.is_ready(channel)]
        return (ready or self.channels)[0]

    def is_ready(self, channel: grpc.aio.Channel) -> bool:
        return channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY

    async def close(self) -> None:
        for channel in self.channels:
            await channel.close()
