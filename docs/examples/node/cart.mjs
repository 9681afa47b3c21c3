// Adds each line of the input to a user's cart, and prints the cart.
//
//   npm install && echo apples | node cart.mjs 127.0.0.1:7500,127.0.0.1:7501,127.0.0.1:7502 erin
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { connect } from "./connect.mjs";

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
