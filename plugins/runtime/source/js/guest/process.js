// Adds to the small `process` that every JavaScript agent has.

import { EventEmitter } from "../node/events.js";

// The node logs whole lines.
function lineWriter(print) {
  let unfinished = "";
  return {
    isTTY: false,
    write(data, ...rest) {
      const lines = (unfinished + (typeof data === "string" ? data : Buffer.from(data))).split("\n");
      unfinished = lines.pop();
      for (const line of lines) print(line);

      if (typeof rest.at(-1) === "function") queueMicrotask(rest.at(-1));
      return true;
    },
  };
}

Object.assign(Object.setPrototypeOf(process, EventEmitter.prototype), {
  pid: 1,
  platform: "wasi",
  // Packages take `versions.node` as a sign that all of Node.js is there.
  versions: {},
  argv: [],
  cwd: () => "/app",
  hrtime: { bigint: () => BigInt(Math.round(performance.now() * 1e6)) },
  emitWarning: (warning, type = "Warning") => console.warn(`${type}: ${warning}`),
  stdout: lineWriter(console.log),
  stderr: lineWriter(console.error),
});
