/** A real cluster for an application's tests. Import it from `quorate/testing`. */

import { execFile, spawn } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

import { duration, noOtherOptions, timeLimit } from "./checks.js";
import { Client } from "./client.js";
import { QuorateError, TimedOutError } from "./errors.js";
import type { ClientOptions, WorkerOptions } from "./options.js";
import type { Agent } from "./records.js";
import { sleep, waitAtMost } from "./time.js";
import { Worker } from "./worker.js";

// The shell leads the cluster's process group. Its input closes however this process ends, even by
// SIGKILL. It then stops the group and removes the directory, which is its `$0`.
const GUARD = `"$@" </dev/null & exec >/dev/null 2>&1
trap '' TERM; read -r _; kill -s TERM 0; wait; rm -rf "$0"`;
// `quorate dev` gives its node ten seconds to stop.
const STOP_WAIT_MS = 15_000;
const LOG_CHARS_MAX = 4_096;
// The time that running handlers get to end or suspend, before each timer is skipped.
const SKIP_TIMEOUT_MS = 60_000;
const REGISTRATION_POLL_MS = 10;
const DEPLOY_TIMEOUT_MS = 15 * 60_000;
// The CLI's own time limit. That of `deploy`, which also covers the build, ends the command sooner.
const COMMAND_TIMEOUT = "1h";
const TIMER_MS_MAX = 2 ** 31 - 1;

export interface LocalClusterOptions {
  /** The `quorate` program. The default is `QUORATE_BIN`, the `quorate-cli` package or the PATH. */
  binary?: string;
  /** The time that the cluster gets to start. The default is a minute. */
  timeoutMs?: number;
}

export interface DeployOptions {
  /** The deployment's name. The default is the file's name without its extension. */
  name?: string;
  namespace?: string;
  /** The worker's variables. */
  env?: Record<string, string>;
  /** The worker's secrets, with their values. */
  secrets?: Record<string, string>;
  /** The hosts that the worker may reach, such as a mock server's `127.0.0.1:8123`. */
  http?: string[];
  /** The hosts and ports that the worker may connect to, such as `localhost:5432`. */
  tcp?: string[];
  /** Further arguments of `quorate agent deploy`. */
  flags?: string[];
  /** The time that the deploy gets. The default is 15 minutes. */
  timeoutMs?: number;
}

/**
 * A cluster of one node on free loopback ports, with its data in a temporary directory. It changes
 * none of the user's contexts. It does not keep this process alive, and ends with it at the latest.
 *
 * ```ts
 * const cluster = await LocalCluster.start();
 * void cluster.worker().task("shout", (job) => job.text.toUpperCase()).run();
 * const reply = await cluster.client().call("shout", "hello");
 * await cluster.stop();
 * ```
 */
export class LocalCluster {
  readonly #process: GuardedProcess;
  readonly #clients: Client[] = [];
  readonly #workers: OwnedWorker[] = [];
  #stopped?: Promise<void>;

  private constructor(
    readonly url: string,
    /** The admin token. */
    readonly token: string,
    process: GuardedProcess,
  ) {
    this.#process = process;
  }

  /** Starts a cluster, and returns once it serves requests. */
  static async start(options: LocalClusterOptions = {}): Promise<LocalCluster> {
    const { binary = process.env.QUORATE_BIN || defaultBinary(), timeoutMs, ...others } = options;
    noOtherOptions("LocalCluster.start", others);
    const limitMs = timeLimit("timeoutMs", timeoutMs) ?? 60_000;
    const dev = new GuardedProcess(binary, await mkdtemp(join(tmpdir(), "quorate-")));
    const printed = await waitAtMost(limitMs, dev.firstLine);
    try {
      const { urls, token } = JSON.parse(printed ?? "") as { urls: string[]; token: string };
      const cluster = new LocalCluster(urls.join(), token, dev);
      dev.keepAlive(false);
      return cluster;
    } catch {
      await dev.stop();
    }
    if (printed === undefined) {
      const message = `${binary} has not started a cluster after ${limitMs} ms\n${dev.log}`;
      throw new TimedOutError(message.trim(), "timeout");
    }
    const advice = "install its npm packages, pass `binary`, set QUORATE_BIN or add it to the PATH";
    const message = `${binary} did not start a cluster; ${advice}\n${dev.log}`;
    throw new QuorateError(message.trim(), "config");
  }

  /** Returns a new client of the cluster. */
  client(options: ClientOptions = {}): Client {
    const client = new Client({ ...this.#settings(), ...options });
    this.#clients.push(client);
    return client;
  }

  /**
   * Returns a new worker of the cluster. Add its handlers and call its `run`, which returns when the
   * cluster stops. By default, this worker leaves signals to the test runner.
   */
  worker(options: WorkerOptions = {}): Worker {
    const worker = new OwnedWorker({ ...this.#settings(), ...options });
    this.#workers.push(worker);
    return worker;
  }

  /**
   * Runs a worker's source file in the sandbox, and resolves once the worker serves. Rejects with
   * the message of `quorate agent deploy` if that fails. Deploying a name again replaces its source
   * and all its settings.
   */
  async deploy(source: string | URL, options: DeployOptions = {}): Promise<void> {
    const { name, namespace = "default", timeoutMs, ...settings } = options;
    const { env, secrets, http, tcp, flags, ...rest } = settings;
    noOtherOptions("deploy", rest);
    const limitMs = timeLimit("timeoutMs", timeoutMs) ?? DEPLOY_TIMEOUT_MS;

    const args = ["agent", "deploy", "--replace", ...strings("flags", flags)];
    args.push(...strings("http", http).map((host) => `--http=${host}`));
    args.push(...strings("tcp", tcp).map((host) => `--tcp=${host}`));
    args.push(...Object.entries(env ?? {}).map(([key, value]) => `--env=${key}=${value}`));
    if (name !== undefined) args.push(`--name=${name}`);

    for (const [secret, value] of Object.entries(secrets ?? {})) {
      await this.#runCli(["secret", "set", "--", secret], namespace, limitMs, value);
      args.push(`--secret=${secret}`);
    }

    const file = source instanceof URL ? fileURLToPath(source) : source;
    const warnings = await this.#runCli([...args, "--", file], namespace, limitMs);
    process.stderr.write(warnings);
  }

  /**
   * Lets `ms` pass at once for workflows' sleeps, signal timeouts and retries. The timers fire in
   * order, each once no task is running or could start, and this resolves once that is so again.
   */
  async skipTime(ms: number | string, options: { namespace?: string } = {}): Promise<void> {
    const { namespace, ...others } = options;
    noOtherOptions("skipTime", others);
    let leftMs = duration("ms", ms ?? NaN) ?? 0;

    // No task can start at a worker that the node does not know yet, so its timers would be missed.
    await Promise.all(this.#workers.map((worker) => worker.registered()));

    const { http } = this.client({ timeoutMs: SKIP_TIMEOUT_MS, ...(namespace && { namespace }) });
    const shape = { skipped_ms: "number" } as const;
    const request = { method: "POST", path: "/v1/tasks:skip-time", once: true, shape };
    for (;;) {
      const query = http.scope({ ms: leftMs });
      const { skipped_ms } = await http.json<{ skipped_ms: number }>({ ...request, query });
      // The last request skips nothing. It waits for the handlers that the one before has woken.
      if (leftMs === 0) return;
      leftMs -= skipped_ms;
    }
  }

  /** Cancels the workers' jobs, stops them and the node, and removes the data. Safe to repeat. */
  stop(): Promise<void> {
    return (this.#stopped ??= (async () => {
      await Promise.allSettled(this.#workers.map((worker) => worker.cancel()));
      for (const client of this.#clients) client.close();
      await this.#process.stop();
    })());
  }

  /** Runs a command in the user's directory and home, and returns its standard error. */
  #runCli(args: string[], namespace: string, limitMs: number, input = ""): Promise<string> {
    this.#settings();
    const env = {
      ...this.#process.env,
      QUORATE_URL: this.url,
      QUORATE_TOKEN: this.token,
      QUORATE_NAMESPACE: namespace,
      // Unlike the flag, the variable does not make a deploy wait for a blocked replica.
      QUORATE_TIMEOUT: COMMAND_TIMEOUT,
    };
    // To `execFile`, zero means no limit.
    const timeout = Math.min(Math.max(Math.ceil(limitMs), 1), TIMER_MS_MAX);
    const options = { env, timeout, maxBuffer: Infinity };

    return new Promise((resolve, reject) => {
      const child = execFile(this.#process.binary, args, options, (error, _stdout, stderr) => {
        if (!error) {
          resolve(stderr);
        } else if (error.killed) {
          const message = `the deploy has not finished in ${limitMs} ms\n${stderr}`;
          reject(new TimedOutError(message.trim(), "timeout"));
        } else {
          reject(new QuorateError(stderr.trim() || error.message, "invalid"));
        }
      });
      // A command that exits without reading its input reports its own error.
      child.stdin?.on("error", () => {}).end(input);
    });
  }

  #settings(): ClientOptions {
    if (this.#stopped) throw new QuorateError("the cluster was stopped", "invalid");
    return { url: this.url, token: this.token, namespace: "default" };
  }
}

function strings(option: string, values: string[] = []): string[] {
  if (Array.isArray(values)) return values;
  throw new QuorateError(`\`${option}\` must be an array of strings`, "invalid");
}

/** The node must not reach the user's cluster, trace collector or service manager. */
function isInherited([name]: [string, unknown]): boolean {
  return name === "QUORATE_PLUGINS_CACHE_DIR" || !/^(QUORATE|OTEL)_|^NOTIFY_SOCKET$/.test(name);
}

/** A package's programs are on the PATH only in npm's scripts. */
function defaultBinary(): string {
  try {
    const launcher = createRequire(import.meta.url)("quorate-cli") as { binaryPath(): string };
    return launcher.binaryPath();
  } catch {
    return "quorate";
  }
}

class OwnedWorker extends Worker {
  readonly #runs: Promise<void>[] = [];
  /** Whether `run` has begun, and its registration has not been seen. */
  #isStarting = false;

  constructor(private readonly settings: WorkerOptions) {
    super(settings);
  }

  override async run({ handleSignals = false } = {}): Promise<void> {
    const running = super.run({ handleSignals });
    this.#runs.push(running);
    this.#isStarting = true;
    await running.finally(() => (this.#isStarting = false));
  }

  override stop(): void {
    this.#isStarting = false;
    super.stop();
  }

  /** Waits for a worker that is starting. */
  async registered(): Promise<void> {
    if (!this.#isStarting) return;

    const client = new Client(this.settings);
    const isThis = ({ spec }: Agent) => spec.name === this.name;
    const deadline = performance.now() + SKIP_TIMEOUT_MS;
    try {
      while (this.#isStarting && !(await client.agents()).some(isThis)) {
        if (performance.now() > deadline) {
          throw new TimedOutError(`the worker ${this.name} has not registered`, "timeout");
        }
        await sleep(REGISTRATION_POLL_MS);
      }
      this.#isStarting = false;
    } finally {
      client.close();
    }
  }

  async cancel(): Promise<void> {
    this.stop();
    this.stop();
    await Promise.allSettled(this.#runs);
  }
}

/** `quorate dev` under `GUARD`. */
class GuardedProcess {
  /** The end of the standard error. */
  log = "";
  /** Empty if the program has exited without printing one. */
  readonly firstLine: Promise<string>;
  /** The variables of the cluster's commands. */
  readonly env: Record<string, string | undefined>;
  readonly #child;
  readonly #closed: Promise<boolean>;

  constructor(
    readonly binary: string,
    private readonly home: string,
  ) {
    this.env = {
      ...Object.fromEntries(Object.entries(process.env).filter(isInherited)),
      QUORATE_CONTEXT: join(home, "context.json"),
    };
    const env = {
      ...this.env,
      QUORATE_PLUGINS_HTTP_ANY_HOST: "true",
      QUORATE_PLUGINS_TCP_ANY_HOST: "true",
    };
    const dev = [binary, "dev", "--nodes", "1", "--data", join(home, "data"), "--output", "json"];
    const child = spawn("/bin/sh", ["-c", GUARD, home, ...dev], { env, detached: true });
    this.#child = child;
    const append = (text: unknown) => (this.log = `${this.log}${text}`.slice(-LOG_CHARS_MAX));
    child.on("error", append).stderr.setEncoding("utf8").on("data", append);
    this.#closed = new Promise((resolve) => child.on("close", () => resolve(true)));
    this.firstLine = new Promise((resolve) => {
      createInterface(child.stdout)
        .on("line", resolve)
        .on("close", () => resolve(""));
    });
  }

  /** Sets whether the cluster keeps this process from exiting. */
  keepAlive(keeps: boolean): void {
    const { stdin, stdout, stderr } = this.#child;
    for (const handle of [this.#child, ...([stdin, stdout, stderr] as Socket[])]) {
      handle[keeps ? "ref" : "unref"]();
    }
  }

  async stop(): Promise<void> {
    this.keepAlive(true);
    this.#child.stdin.destroy();
    if (!(await waitAtMost(STOP_WAIT_MS, this.#closed)) && this.#child.pid) {
      process.kill(-this.#child.pid, "SIGKILL");
      await this.#closed;
    }
    await rm(this.home, { recursive: true, force: true, maxRetries: 3 });
  }
}
