// The workflow on Quorate, with the TypeScript client.
import { Client, Worker } from "quorate";

import { serveRounds, settings, transform } from "./workload.mjs";

const connection = { url: settings.url, token: settings.token, namespace: "default" };

const worker = new Worker({ ...connection, concurrency: settings.concurrency });
worker.task("steps", async (job) => {
  let value = job.text;
  for (let index = 0; index < settings.steps; index++) {
    value = await job.step(`step/${index}`, () => transform(value, index));
  }
  return value;
});

const client = new Client(connection);
const workflow = async (value) => (await client.run("steps", value)).text;
await Promise.all([worker.run(), serveRounds(workflow)]);
