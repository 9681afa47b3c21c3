// Adds each line of the input to a user's cart, and prints the cart.
//
//   npm install && echo apples | node cart.mjs 127.0.0.1:7500,127.0.0.1:7501,127.0.0.1:7502 erin
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";

const protos = fileURLToPath(new URL("../../../protos", import.meta.url));
const serviceConfig = readFileSync(new URL("../service_config.json", import.meta.url), "utf8");

function connect(nodes) {
  const options = { includeDirs: [protos], keepCase: true, defaults: true, longs: Number };
  const { KV } = grpc.loadPackageDefinition(loader.loadSync("dynamo_protos/kv.proto", options)).dynamo.v1;
  return new KV(`ipv4:${nodes}`, grpc.credentials.createInsecure(), {
    "grpc.service_config": serviceConfig,
    "grpc.keepalive_time_ms": 1000,
    "grpc.keepalive_timeout_ms": 2000,
  });
}

async function addToCart(kv, user, product) {
  const call = (method, request) => promisify(kv[method]).call(kv, request, { deadline: Date.now() + 15_000 });
  const item = { table: "cart", key: Buffer.from(user) };
  const { values, context } = await call("Get", item);
  const cart = [...new Set([product, ...values.flatMap((value) => JSON.parse(value))])].sort();
  const value = Buffer.from(JSON.stringify(cart));
  await call("Put", { ...item, value, context, operation_id: randomUUID(), ttl_ms: 86_400_000 });
  return cart;
}

const [nodes, user] = process.argv.slice(2);
if (!user) {
  console.error("usage: node cart.mjs IP:GRPC_PORT,... USER");
  process.exit(2);
}
const kv = connect(nodes);
for await (const product of createInterface({ input: process.stdin })) {
  console.log((await addToCart(kv, user, product)).join(" "));
}
kv.close();
