// Adds to the small `process` that every JavaScript agent has.

import { define } from "../guest/define.js";
import { stderr, stdout } from "../guest/log.js";
import { nextTick } from "../guest/ticks.js";
import { bindings } from "../target/runtime/starlingmonkey/globals.js";
import { EventEmitter } from "./events.js";

const { process } = globalThis;
const NOBODY = 65_534;
const NANOSECONDS = 1_000_000_000n;

const nowInNanoseconds = () => BigInt(Math.round(performance.now() * 1e6));

function hrtime([seconds, nanoseconds] = [0, 0]) {
  const elapsed = nowInNanoseconds() - BigInt(seconds) * NANOSECONDS - BigInt(nanoseconds);
  return [Number(elapsed / NANOSECONDS), Number(elapsed % NANOSECONDS)];
}
hrtime.bigint = nowInNanoseconds;

const memorySize = bindings.Function("return $memory.buffer.byteLength");

// The engine tells only the size of its whole memory.
function memoryUsage() {
  const bytes = memorySize();
  return { rss: bytes, heapTotal: bytes, heapUsed: bytes, external: 0, arrayBuffers: 0 };
}
memoryUsage.rss = memorySize;

function emitWarning(given, typeOrOptions, givenCode) {
  const { type = "Warning", code = givenCode } = typeof typeOrOptions === "object" ? typeOrOptions : { type: typeOrOptions };
  const warning = given instanceof Error ? given : Object.assign(new Error(given), { name: type }, code && { code });

  console.warn(String(warning));
  nextTick(() => process.emit("warning", warning));
}

/* global NODE_VERSION */
Object.assign(Object.setPrototypeOf(process, Object.create(EventEmitter.prototype)), {
  // Packages choose their code by these, and their code for Node.js on Linux is the one that runs here.
  version: `v${NODE_VERSION}`,
  versions: { node: NODE_VERSION },
  release: { name: "node" },
  platform: "linux",
  arch: "wasm32",
  title: "node",
  pid: 1,
  ppid: 0,
  argv: ["node"],
  argv0: "node",
  execArgv: [],
  execPath: "/bin/node",
  exitCode: undefined,
  allowedNodeEnvironmentFlags: new Set(),
  config: { variables: {} },
  features: {},
  env: new Proxy(process.env, { set: (variables, name, value) => Reflect.set(variables, name, `${value}`) }),
  cwd: () => "/app",
  getegid: () => NOBODY,
  geteuid: () => NOBODY,
  getgid: () => NOBODY,
  getuid: () => NOBODY,
  memoryUsage,
  uptime: () => performance.now() / 1000,
  emitWarning,
  hrtime,
  nextTick,
  stderr,
  stdout,
});
define(process, { [Symbol.toStringTag]: "process" });

export default process;
export const { arch, argv, cwd, env, execArgv, exit, pid, platform, release, uptime, version, versions } = process;
export { emitWarning, hrtime, memoryUsage, nextTick, stderr, stdout };
