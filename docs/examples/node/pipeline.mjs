// Writes 1,000 items and reads them back on one pipelined stream.
//
//   npm install && node pipeline.mjs 127.0.0.1:7500
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { fileURLToPath } from "node:url";
import grpc from "@grpc/grpc-js";
import loader from "@grpc/proto-loader";

function* buildRequests() {
  for (let first = 0; first < 1000; first += 50) {
    const operations = [];
    for (let number = first; number < first + 50; number++) {
      const key = Buffer.from(`node-${number}`);
      // The operation id makes the put safe to resend if the stream breaks.
      operations.push({ put: { table: "session", key, value: key, operationId: randomUUID() } });
      // The get runs after the put, because both name the same item.
      operations.push({ get: { table: "session", key } });
    }
    yield { operations };
  }
  // This one fails alone.
  yield { operations: [{ get: { table: "no-such-table", key: Buffer.from("key") } }] };
}

const address = process.argv[2];
if (!address) {
  console.error("usage: node pipeline.mjs HOST:GRPC_PORT");
  process.exit(2);
}
const definition = loader.loadSync("dynamo_protos/pipeline.proto", {
  includeDirs: [fileURLToPath(new URL("../../../protos", import.meta.url))],
  enums: String,
  defaults: true,
});
const { Pipeline } = grpc.loadPackageDefinition(definition).dynamo.v1;
const client = new Pipeline(address, grpc.credentials.createInsecure(), {
  "grpc.max_receive_message_length": 24 << 20,
});

const stream = client.execute({ deadline: Date.now() + 60_000 });
Readable.from(buildRequests()).pipe(stream); // honours backpressure, then half-closes
let written = 0;
let found = 0;
for await (const response of stream) {
  for (const result of response.results) {
    if (result.error) console.log("failed:", result.error.failure.code);
    else if (result.put) written++;
    else if (result.get.found) found++;
  }
}
console.log(`wrote ${written} items, found ${found}`);
client.close();
