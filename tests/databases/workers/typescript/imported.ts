// Waits for its servers before it runs the worker, so a deploy connects too.

import { Redis } from "ioredis";
import pg from "pg";
import { Worker } from "quorate";

const { CA_PEM: ca, DB_HOST: host, DB_PASSWORD: password, DB_USER: user } = process.env;

const port = Number(process.env.OTHER_PORT ?? process.env.POSTGRES_PORT);
const client = new pg.Client({ host, port, user, password, database: "postgres", ssl: { ca } });
await client.connect();

const cache = new Redis({ host, port: Number(process.env.REDIS_PORT), password });
const greeting = await cache.echo("imported");

const worker = new Worker();
worker.task("imported", async () => (await client.query("SELECT $1 AS greeting", [greeting])).rows);
await worker.run();
