// A Quorate cluster with the default settings, which fsync every write on a quorum, and one worker.
import { Client } from "quorate";

import { newFolder, Program, until } from "./processes.mjs";

// A `Client` watches this many results at a time, and polls for further ones.
const WAITS_PER_CLIENT = 32;

export async function startQuorate(nodes) {
  const folder = newFolder();
  const args = ["dev", "--nodes", `${nodes}`, "--data", "data", "--output", "json"];
  const dev = new Program(process.env.QUORATE, args, folder);
  const { urls, token } = JSON.parse(await dev.firstLine());

  const env = { QUORATE_URL: urls.join(), QUORATE_TOKEN: token };
  const connect = () => new Client({ url: urls, token, namespace: "default" });
  const client = connect();
  const worker = Program.node("quorate-worker.mjs", env);
  await until("the worker", async () => (await client.agents({ capability: "counter" })).length);

  const waiters = [];
  function counter(name, index) {
    const session = client.session("counter", name);
    const waiter = (waiters[Math.floor(index / WAITS_PER_CLIENT)] ??= connect());
    return {
      add: async () => (await waiter.result(await session.send(1))).json(),
      count: () => session.state("count", 0),
    };
  }
  return { servers: [dev], worker, counters: { Quorate: counter }, client, folder, env };
}
