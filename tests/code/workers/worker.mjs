// Runs the code in a task's input, with the tools of a server.

import process from "node:process";

import { PermanentError, Worker } from "quorate";

const TOOLS = ["order", "price", "stock", "refund", "notify"];

async function callTool(name, args) {
  const url = `http://${process.env.TOOLS_HOST}/${name}`;
  const response = await globalThis.fetch(url, { method: "POST", body: JSON.stringify(args) });

  const { value, error } = await response.json();
  if (error) throw new PermanentError(error);
  return value;
}

const worker = new Worker();

worker.task("code", async (job) => {
  const { language, source } = job.json();
  const tools = Object.fromEntries(TOOLS.map((name) => [name, (...args) => callTool(name, args)]));

  const { value, printed, error } = await job.runCode("plan", source, { language, tools, approve: ["refund"] });
  return { value: value ?? null, printed, error: error ? String(error) : null };
});

await worker.run();
