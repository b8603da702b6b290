// The workflow and the closed loop of workload.py, for the TypeScript clients.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";

export const settings = JSON.parse(process.env.SETTINGS);

let serial = 0;

export function transform(value, index) {
  return value.slice(1) + String.fromCharCode("a".charCodeAt(0) + (index % 26));
}

function expectedResult(value) {
  for (let index = 0; index < settings.steps; index++) value = transform(value, index);
  return value;
}

async function closedLoop(workflow, { clients, seconds }) {
  const latencies = [];
  const deadline = performance.now() + seconds * 1_000;

  async function client() {
    do {
      const value = String(serial++).padStart(settings.valueBytes, "0");
      const started = performance.now();
      const result = await workflow(value);
      latencies.push((performance.now() - started) / 1_000);
      assert.equal(result, expectedResult(value));
    } while (performance.now() < deadline);
  }

  await Promise.all(Array.from({ length: clients }, client));
  return latencies;
}

/** Runs a round for each line of input, and prints its latencies in seconds as one line. */
export async function serveRounds(workflow) {
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await closedLoop(workflow, JSON.parse(line))));
  }
  process.exit();
}
