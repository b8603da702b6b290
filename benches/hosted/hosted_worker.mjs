// The worker that costs.py edits, deploys and runs.

import { Worker } from "quorate";

const EDIT = "edit-0";

const worker = new Worker({ concurrency: 16 });

worker.task("edit", () => EDIT);

worker.task("order", async (job) => {
  for (const name of ["reserve", "charge", "ship"]) await job.step(name, () => name.toUpperCase());
  return "done";
});

worker.session("chat", (job) =>
  job.step("answer", async () => {
    const reader = (await fetch(process.env.MODEL_URL)).body.getReader();
    let tokens = 0;
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
      const text = new TextDecoder().decode(read.value);
      job.emit(text);
      tokens += text.split("\n").length - 1;
    }
    return tokens;
  }),
);

await worker.run();
