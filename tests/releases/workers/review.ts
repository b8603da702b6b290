// The worker that deployments.py deploys with the released binary. review.py is its twin.

import { Worker } from "quorate";

const CODE = "first code";

const worker = new Worker();

worker.task("review", async (job) => {
  const ticket = await job.step("draw", () => crypto.randomUUID());
  const verdict = await job.waitForSignal("verdict");
  return `${CODE}: ${ticket} ${verdict.text}`;
});

worker.session("chat", async (job, message: string) => {
  const history = await job.state.get<string[]>("history", []);
  if (message === "refund") await job.waitForSignal("verdict");
  job.state.append("history", message);
  return [...history, message].join(" ");
});

await worker.run();
