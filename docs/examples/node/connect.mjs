// Opens a channel that fails over between nodes.
// For a secured cluster, set DYNAMO_TLS_CA, and DYNAMO_TLS_CERT or DYNAMO_ACCESS_KEY.
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";

const protos = fileURLToPath(new URL("../../../protos", import.meta.url));
const serviceConfig = readFileSync(new URL("../service_config.json", import.meta.url), "utf8");

function loadCredentials() {
  const { DYNAMO_TLS_CA: ca, DYNAMO_TLS_CERT: cert, DYNAMO_TLS_KEY: key, DYNAMO_ACCESS_KEY: accessKey } = process.env;
  if (!ca) {
    if (cert || accessKey) throw new Error("credentials need TLS; set DYNAMO_TLS_CA");
    return grpc.credentials.createInsecure();
  }
  const files = cert ? [ca, key || cert.replace(/\.\w+$/, ".key"), cert] : [ca];
  const tls = grpc.credentials.createSsl(...files.map((file) => readFileSync(file)));
  if (!accessKey) return tls;
  const headers = new grpc.Metadata();
  headers.set("authorization", `Bearer ${accessKey}`);
  const login = grpc.credentials.createFromMetadataGenerator((_, done) => done(null, headers));
  return grpc.credentials.combineChannelCredentials(tls, login);
}

export function connect(nodes) {
  const options = { includeDirs: [protos], keepCase: true, defaults: true, longs: Number };
  const { KV } = grpc.loadPackageDefinition(loader.loadSync("dynamo_protos/kv.proto", options)).dynamo.v1;
  return new KV(`ipv4:${nodes}`, loadCredentials(), {
    "grpc.service_config": serviceConfig,
    "grpc.keepalive_time_ms": 1000,
    "grpc.keepalive_timeout_ms": 2000,
    "grpc.max_receive_message_length": 24 << 20,
    // A request is retried only if it fits both buffers. All calls in flight share the second.
    "grpc.per_rpc_retry_buffer_size": 25 << 20,
    "grpc.retry_buffer_size": 1 << 30,
    // Every node's certificate has this name. The default is the list's first address.
    "grpc.ssl_target_name_override": "nodes.dynamo.internal",
  });
}
