// Runs servers and workers in a temporary folder, and reads their usage from Linux's /proc.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const HERE = fileURLToPath(new URL(".", import.meta.url));
const TIMEOUT_MS = 120_000;
const LOG_CHARS_MAX = 4_000;
// `USER_HZ` is 100, regardless of the kernel's tick rate.
const TICK_MICROS = 10_000;

// The data is under target/, because /tmp may be in memory, where an fsync is free.
const data = mkdtempSync(join(HERE, "data-"));
const running = new Set();

for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));
process.on("exit", () => {
  for (const program of running) program.kill();
  rmSync(data, { recursive: true, force: true, maxRetries: 5 });
});

export const newFolder = () => mkdtempSync(join(data, "run-"));

/** A program must neither read nor change the user's contexts and settings. */
export function isolatedIn(folder, env) {
  return { cwd: folder, env: { PATH: process.env.PATH, HOME: folder, ...env } };
}

/** Returns the first true result of `probe`, which may throw until then. */
export async function until(what, probe) {
  let cause;
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await setTimeout(200)) {
    try {
      const value = await probe();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting for ${what}`, { cause });
}

/** A process with its descendants. The benchmark fails if it exits by itself. */
export class Program {
  #child;
  #closed;
  #stdout = "";
  #log = "";

  constructor(command, args, folder, env) {
    this.#child = spawn(command, args, { ...isolatedIn(folder, env), detached: true });
    running.add(this);

    const { stdout, stderr } = this.#child;
    stdout.on("data", (text) => (this.#stdout = (this.#stdout + text).slice(0, LOG_CHARS_MAX)));
    for (const stream of [stdout, stderr]) {
      stream.on("data", (text) => (this.#log = (this.#log + text).slice(-LOG_CHARS_MAX)));
    }
    this.#closed = once(this.#child, "close").then(() => {
      if (running.delete(this)) throw new Error(`${command} has exited:\n${this.#log}`);
    });
  }

  /** Runs a module of this folder. */
  static node(file, env) {
    return new Program(process.execPath, [join(HERE, file)], newFolder(), env);
  }

  firstLine() {
    return until(`${this.#child.spawnfile} to start`, () => /^(.*)\n/.exec(this.#stdout)?.[1]);
  }

  cpuMicros() {
    let ticks = 0;
    for (const pid of treeOf(this.#child.pid)) {
      const fields = statOf(pid);
      ticks += Number(fields[11]) + Number(fields[12]);
    }
    return ticks * TICK_MICROS;
  }

  /** The resident anonymous memory of the first process. */
  anonymousBytes() {
    const status = readFileSync(`/proc/${this.#child.pid}/status`, "utf8");
    return Number(/^RssAnon:\s*(\d+) kB/m.exec(status)[1]) * 1_024;
  }

  kill() {
    running.delete(this);
    for (const pid of treeOf(this.#child.pid)) {
      try {
        process.kill(pid, "SIGKILL");
      } catch (error) {
        // A child may have ended with its parent.
        if (error.code !== "ESRCH") throw error;
      }
    }
    return this.#closed;
  }
}

/** The fields after the process's name, or none if the process has ended. */
function statOf(pid) {
  try {
    return readFileSync(`/proc/${pid}/stat`, "utf8").split(") ").at(-1).split(" ");
  } catch {
    return [];
  }
}

function treeOf(root) {
  const pids = readdirSync("/proc").map(Number).filter(Boolean);
  const parents = new Map(pids.map((pid) => [pid, Number(statOf(pid)[1])]));
  const tree = [root];
  for (const parent of tree) tree.push(...pids.filter((pid) => parents.get(pid) === parent));
  return tree;
}
