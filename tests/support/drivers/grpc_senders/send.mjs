// Sends encoded requests on the Node.js example's channel, for `Sender` in grpc_examples.py.
import { readFileSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { connect } from "./connect.mjs";

const kv = connect(process.argv[2]);
const unchanged = (bytes) => bytes;
for await (const line of createInterface({ input: process.stdin })) {
  const [method, timeoutS, ...files] = line.split(" ");
  const options = { deadline: Date.now() + 1000 * timeoutS };
  const send = (file) => new Promise((resolve) => {
    kv.makeUnaryRequest(method, unchanged, unchanged, readFileSync(file), options, (error, response) => {
      writeFileSync(file, error?.message ?? response);
      resolve(error?.code ?? 0);
    });
  });
  console.log((await Promise.all(files.map(send))).join(" "));
}
kv.close();
