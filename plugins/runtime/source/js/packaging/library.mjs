// Loads the interpreter's copy of the client library into this process, without a network.

import { createRequire } from "node:module";
import path from "node:path";

import { esbuild, INTERPRETER } from "./places.mjs";

export function offline() {
  const advice = "move the request into a handler";
  throw new Error(`a deploy runs the code up to run() without HTTP; ${advice}`);
}

const NO_HTTP = { Agent: class { destroy() {} }, request: offline };

/** An esbuild plugin that leaves out an external worker's core and its thread. The node runs the core. */
export const withoutThread = {
  name: "without-thread",
  setup(build) {
    build.onLoad({ filter: /library[\\/]core[\\/]thread-link\.ts$/ }, () => ({
      contents: `export class ThreadLink {
        constructor() { throw new Error("a hosted worker cannot run another worker, or check replays"); }
      }`,
    }));
  },
};

/** Returns the package's exports as `quorate`, and the library's `hosting`. */
export async function loadLibrary() {
  const { outputFiles } = await esbuild.build({
    stdin: {
      contents: `
        export * as quorate from "./index.ts";
        export { hosting } from "./worker/hosting.ts";`,
      resolveDir: path.join(INTERPRETER, "library"),
    },
    bundle: true,
    platform: "node",
    plugins: [withoutThread],
    define: { "import.meta.url": '""' },
    write: false,
  });

  const require = createRequire(import.meta.url);
  const module = {};
  new Function("module", "require", outputFiles[0].text)(module, (name) => (/^node:https?$/.test(name) ? NO_HTTP : require(name)));
  return module.exports;
}
