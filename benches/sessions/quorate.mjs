// A Quorate cluster with the default settings, which fsync every write on a quorum, and one worker.
import { Client } from "quorate";

import { newFolder, Program, until } from "./processes.mjs";

export async function startQuorate(nodes) {
  const folder = newFolder();
  const args = ["dev", "--nodes", `${nodes}`, "--data", "data", "--output", "json"];
  const dev = new Program(process.env.QUORATE, args, folder);
  const { urls, token } = JSON.parse(await dev.firstLine());

  const env = { QUORATE_URL: urls.join(), QUORATE_TOKEN: token };
  const client = new Client({ url: urls, token, namespace: "default" });
  const worker = Program.node("quorate-worker.mjs", env);
  await until("the worker", async () => (await client.agents({ capability: "counter" })).length);

  function counter(name) {
    const session = client.session("counter", name);
    return {
      add: async () => (await client.result(await session.send(1))).json(),
      count: () => session.state("count", 0),
    };
  }
  return { servers: [dev], worker, counters: { Quorate: counter }, client, folder, env };
}
