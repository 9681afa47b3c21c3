"""Starts three Cassandra 5 nodes from its jars, on Java 11 or 17.

Only the jars of an installation are used, never its configuration or data.
"""

import json
import os
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.performance.other_stores.adapter import (
    SERVERS,
    StoreUnavailable,
    find_program,
)
from dynamo_bench.performance.other_stores.servers.group import ServerGroup

HOSTS = [f"127.0.0.{number + 1}" for number in range(SERVERS)]
START_TIMEOUT_S = 240.0
JVM_OPTIONS = (
    "-Xms2g",
    "-Xmx2g",
    "-XX:+UseParallelGC",
    "-XX:+PerfDisableSharedMem",
    "-Djava.net.preferIPv4Stack=true",
    "-Djdk.attach.allowAttachSelf=true",
    "-Dio.netty.tryReflectionSetAccessible=true",
    "-Dlogback.configurationFile=logback.xml",
    "-Dcassandra-foreground=yes",
    "-Dcassandra.storagedir=.",
    "-Dcassandra.ring_delay_ms=3000",
    "-Dcassandra.skip_wait_for_gossip_to_settle=0",
)
OPENED_PACKAGES = {
    "java.base": (
        "java.io java.lang java.lang.module java.lang.ref java.lang.reflect java.math java.net "
        "java.nio java.util java.util.concurrent java.util.concurrent.atomic jdk.internal.loader "
        "jdk.internal.math jdk.internal.misc jdk.internal.module jdk.internal.ref "
        "jdk.internal.reflect jdk.internal.util sun.nio.ch"
    ),
    "java.management.rmi": "com.sun.jmx.remote.internal.rmi",
    "java.rmi": "sun.rmi.registry sun.rmi.server",
    "jdk.management": "com.sun.management.internal",
}
"""The JDK internals that Cassandra uses, by module."""
LOGGING = """<configuration>
  <appender name="console" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%level %msg%n%rootException{3}</pattern></encoder>
  </appender>
  <root level="ERROR"><appender-ref ref="console"/></root>
</configuration>
"""
SETTINGS = {
    "cluster_name": "dynamo-bench",
    "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
    "endpoint_snitch": "SimpleSnitch",
    "auto_bootstrap": False,
    "num_tokens": 1,
    "commitlog_sync": "batch",
    "storage_compatibility_mode": "NONE",
    "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
    "memtable_allocation_type": "offheap_objects",
    "sstable": {"selected_format": "bti"},
    "batch_size_warn_threshold": "16384KiB",
    "batch_size_fail_threshold": "16384KiB",
    "unlogged_batch_across_partitions_warn_threshold": 1000,
    # Cold JVMs that share a few cores exceed the default timeout while they are filled.
    "write_request_timeout": "20000ms",
    "read_request_timeout": "20000ms",
}
SETTINGS_SUMMARY = (
    "commitlog_sync: batch; trie memtables and SSTables; higher batch size limits and timeouts; "
    "2 GiB heaps with the parallel collector"
)


async def start_cassandra(stack: AsyncExitStack, directory: Path, home: Path) -> ServerGroup:
    """Return the nodes once they accept clients. Raises StoreUnavailable or CannotMeasure.

    `home` is an installation or a directory of jars.
    """
    java, servers = _build_java_command(home), ServerGroup(stack, "Cassandra")
    client_port, storage_port = reserve_port(), reserve_port()
    for number, host in enumerate(HOSTS):
        config = _write_config(directory / f"cassandra-{number}", number, client_port, storage_port)
        command = [
            *java,
            f"-Dcassandra.config={config.as_uri()}",
            f"-Djava.io.tmpdir={config.parent}",
            "org.apache.cassandra.service.CassandraDaemon",
        ]
        servers.start(f"{host}:{client_port}", config.parent, command)
    await servers.wait_ready(servers.probe_ports, START_TIMEOUT_S)
    return servers


def find_jars(home: Path) -> list[Path]:
    """Return the jars in `home` and `home`/lib. Raises StoreUnavailable if any seem missing."""
    jars = sorted(
        jar.absolute() for pattern in ("*.jar", "lib/*.jar") for jar in home.glob(pattern)
    )
    for prefixes in (("cassandra-all", "apache-cassandra"), ("jamm",)):
        if not any(jar.name.startswith(prefixes) for jar in jars):
            raise StoreUnavailable(
                f"{home} has no {prefixes[0]} jar; --cassandra-home needs a Cassandra 5 "
                "installation, or a directory with cassandra-all and its dependencies"
            )
    return jars


def _build_java_command(home: Path) -> list[str]:
    jars = find_jars(home)
    memory_meter = next(jar for jar in jars if jar.name.startswith("jamm"))
    opens = [
        f"--add-opens={module}/{package}=ALL-UNNAMED"
        for module, packages in OPENED_PACKAGES.items()
        for package in packages.split()
    ]
    java = find_program("java", "openjdk-17-jre-headless")
    class_path = os.pathsep.join(map(str, jars))
    return [java, *JVM_OPTIONS, *opens, f"-javaagent:{memory_meter}", "-cp", class_path]


def _write_config(directory: Path, number: int, client_port: int, storage_port: int) -> Path:
    """Every node is a seed with a fixed token, so that all can start at once."""
    seeds = {
        "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
        "parameters": [{"seeds": ",".join(f"{host}:{storage_port}" for host in HOSTS)}],
    }
    settings = {
        **SETTINGS,
        "seed_provider": [seeds],
        "initial_token": str((number - 1) * (2**64 // SERVERS)),
        "listen_address": HOSTS[number],
        "rpc_address": HOSTS[number],
        "storage_port": storage_port,
        "native_transport_port": client_port,
    }
    directory.mkdir()
    (directory / "logback.xml").write_text(LOGGING)
    config = directory.absolute() / "cassandra.yaml"
    config.write_text(json.dumps(settings, indent=1))
    return config
