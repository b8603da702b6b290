// Builds the interpreter's component. It depends on nothing of the user's.

import fs from "node:fs";
import path from "node:path";

import { cached, digestOfOwn } from "./cache.mjs";
import { INTERPRETER } from "./places.mjs";
import { runScript } from "./programs.mjs";

const SOURCES = ["guest", "library", "node", "wit", "working.js", "quorate-interpreter.mjs", "target/runtime"];
const GENERATORS = ["library", "lowering", "shapes", "unicode"].map((name) => `packaging/${name}.mjs`);

/** Returns the component's file. */
export async function buildInterpreter() {
  const key = digestOfOwn(...SOURCES, ...GENERATORS);
  const folder = await cached("interpreters", key, async (staging) => {
    console.error("building the interpreter (first use only); the cluster then compiles it once");

    // The build writes into its project, so it gets a copy.
    const project = path.join(staging, "project");
    for (const name of [...SOURCES, "packaging", "package.json"]) {
      fs.cpSync(path.join(INTERPRETER, name), path.join(project, name), { recursive: true });
    }
    fs.symlinkSync(path.join(INTERPRETER, "node_modules"), path.join(project, "node_modules"), "junction");

    const output = path.join(staging, "interpreter.wasm");
    await runScript(["target/runtime/build.mjs", "agent", "working", output, "starlingmonkey"], { cwd: project });
    fs.rmSync(project, { recursive: true });
  });
  return path.join(folder, "interpreter.wasm");
}
