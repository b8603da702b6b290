// The workflow on Restate, with its TypeScript SDK. First prints the service's URL.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { createServer } from "node:http2";
import { text } from "node:stream/consumers";

import * as restate from "@restatedev/restate-sdk";

import { serveRounds, settings, transform } from "./workload.mjs";

const steps = restate.workflow({
  name: "steps",
  handlers: {
    async run(context, value) {
      for (let index = 0; index < settings.steps; index++) {
        value = await context.run(`step/${index}`, () => transform(value, index));
      }
      return value;
    },
  },
});

// The SDK's own server would listen on every interface.
const server = createServer(restate.createEndpointHandler({ services: [steps] }));
await once(server.listen(0, "127.0.0.1"), "listening");
console.log(JSON.stringify(`http://127.0.0.1:${server.address().port}`));

const agent = new Agent({ keepAlive: true });
const headers = { "content-type": "application/json" };
let started = 0;

// Restate's client uses `fetch`, which takes more CPU from the servers than `node:http` does.
async function workflow(value) {
  const ingress = settings.ingresses[started++ % settings.ingresses.length];
  const sent = request(`${ingress}/steps/${randomUUID()}/run`, { method: "POST", headers, agent });
  const [response] = await once(sent.end(JSON.stringify(value)), "response");

  const answer = await text(response);
  assert.equal(response.statusCode, 200, answer);
  return JSON.parse(answer);
}

await serveRounds(workflow);
