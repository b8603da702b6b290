// Runs queries one after another. The input is `[TLS, COUNT]`.

import assert from "node:assert/strict";

import { Redis } from "ioredis";
import pg from "pg";
import { Worker } from "quorate";

const { DB_HOST: host, DB_USER: user, DB_PASSWORD: password, CA_PEM: ca } = process.env;

const worker = new Worker({ concurrency: 1 });

// Each list has the client without TLS, and then the one with it.
const pools = [false, { ca }].map((ssl) => {
  const port = Number(process.env.POSTGRES_PORT);
  return new pg.Pool({ host, port, user, password, database: "postgres", ssl });
});
const caches = [
  { port: Number(process.env.REDIS_PORT) },
  { port: Number(process.env.REDIS_TLS_PORT), tls: { ca } },
].map((options) => new Redis({ host, password, lazyConnect: true, ...options }));

worker.task("pg", async (job) => {
  const [isTls, count] = job.json();
  for (let number = 0; number < count; number++) {
    const { rows } = await pools[Number(isTls)].query("SELECT $1::integer AS number", [number]);
    assert.equal(rows[0].number, number);
  }
});

worker.task("ioredis", async (job) => {
  const [isTls, count] = job.json();
  for (let query = 0; query < count; query++) {
    assert.equal(await caches[Number(isTls)].get("key"), "value");
  }
});

await worker.run();
// The connections would keep an external worker alive.
process.exit();
