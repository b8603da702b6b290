// Uses pg and ioredis as an external worker would. Nothing is a step, so that no retry hides a failure.

import { AsyncLocalStorage } from "node:async_hooks";

import { Redis } from "ioredis";
import pg from "pg";
import { Worker } from "quorate";

type Driver = "pg" | "ioredis";
type Note = [driver: Driver, isTls: boolean, key: string, value: string];

const { CA_PEM: ca, DB_HOST: host, DB_PASSWORD: password, DB_USER: user } = process.env;
const postgres = { host, port: Number(process.env.POSTGRES_PORT), user, password, database: "postgres" };
const plainRedis = { host, port: Number(process.env.REDIS_PORT), password };
const secureRedis = { host, port: Number(process.env.REDIS_TLS_PORT), password, tls: { ca } };

// Each list has the client without TLS, and then the one with it.
const pools = [false, { ca }].map((ssl) => new pg.Pool({ ...postgres, ssl, max: 4, idleTimeoutMillis: 0 }));
const caches = [plainRedis, secureRedis].map((options) => new Redis(options));
for (const client of [...pools, ...caches]) client.on("error", (error: Error) => console.warn(error.message));

async function writeAndRead([driver, isTls, key, value]: Note): Promise<string | null> {
  if (driver === "ioredis") {
    await caches[Number(isTls)].set(key, value);
    return caches[Number(isTls)].get(key);
  }

  await pools[Number(isTls)].query("INSERT INTO memos VALUES ($1, $2)", [key, value]);
  const { rows } = await pools[Number(isTls)].query("SELECT value FROM memos WHERE key = $1", [key]);
  return rows[0].value;
}

async function connectOnce(driver: Driver, options: object): Promise<unknown> {
  if (driver === "pg") {
    const client = new pg.Client({ ...postgres, ...options });
    await client.connect();
    const { rows } = await client.query("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()");
    await client.end();
    return rows[0].ssl;
  }

  const client = new Redis({ ...secureRedis, ...options, retryStrategy: null });
  await new Promise((resolve, reject) => client.once("ready", resolve).on("error", reject));
  return (await client.quit()) === "OK";
}

const worker = new Worker({ concurrency: 32 });
const keys = new AsyncLocalStorage<string>();
let earlierTasks = 0;

worker.task("notes", async (job) => {
  const values = await Promise.all(job.json().map(writeAndRead));
  return { values, earlierTasks: earlierTasks++ };
});

worker.session("turn", (job) => {
  const note: Note = job.json();
  return keys.run(note[2], async () => [await writeAndRead(note), keys.getStore()]);
});

worker.task("large", async (job) => {
  const [driver, isTls, key] = job.json();
  const value = "crème ".repeat(500_000);
  return (await writeAndRead([driver, isTls, key, value])) === value;
});

worker.task("connect", (job) => {
  const [driver, options] = job.json();
  return connectOnce(driver, options).catch(({ code, message }) => ({ code, message }));
});

await worker.run();
