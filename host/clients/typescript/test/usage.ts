// Compiled against the installed package, to check its declarations.
import { Client, type Job, Worker } from "quorate";

const client = new Client({ url: ["https://node-1:7400"], caCert: "ca.pem" });
export const text: string = (await client.result(await client.submit("shout", "hi"))).text;
export const token: number = await client.withLock("app/lock", (lock) => lock.token);
// @ts-expect-error A priority is a number.
await client.submit("shout", "hi", { priority: "high" });
await new Worker().task("shout", (job: Job) => job.json<{ n: number }>().n).run();
