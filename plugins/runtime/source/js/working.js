// The interpreter's exports. README.md describes the project.

import "./guest/globals.js";
import { answerCall } from "./guest/call.js";
import { loadWorker } from "./guest/load.js";
import { runTask } from "./guest/task.js";

let worker;

export const working = {
  async describe() {
    worker = await loadWorker();
    return { name: "interpreter", capabilities: worker.capabilities };
  },

  async handle(work) {
    const reply = await (work.kind === "task" ? runTask(worker, work) : answerCall(worker, work));
    return { tag: "inline", val: reply ?? new Uint8Array() };
  },
};
