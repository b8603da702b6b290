// The cost of a turn that reads a counter, adds 1 and returns it. Every result is verified.
import assert from "node:assert/strict";

import { startQuorate } from "./quorate.mjs";
import { startRestate } from "./restate.mjs";

// The sessions of each age, and their turns in a round. Turns 2 to 8 are those near turn 5.
const AGE_SESSIONS = 16;
const ROUND_TURNS = 7;
// The late rounds cover this share of a session's turns: 1,800 to 2,200 for turn 2,000.
const LATE_SHARE = 0.2;

let names = 0;

/** Clients that each await one turn after another, in a new session of their own. */
class Clients {
  #counters;

  constructor(counter, length) {
    this.#counters = Array.from({ length }, (_, index) => {
      return { ...counter(`session-${names++}`, index), expected: 0 };
    });
  }

  /** Runs each client while `goesOn` accepts its turns so far, and returns the latencies. */
  async run(goesOn) {
    const latencies = [];
    const runOne = async (counter) => {
      for (let done = 0; goesOn(done); done++) {
        const started = performance.now();
        assert.equal(await counter.add(), ++counter.expected);
        latencies.push(performance.now() - started);
      }
    };
    await Promise.all(this.#counters.map(runOne));
    return latencies;
  }

  runTurns(count) {
    return this.run((done) => done < count);
  }

  runSeconds(seconds) {
    const end = performance.now() + seconds * 1_000;
    return this.run(() => performance.now() < end);
  }

  async verify() {
    const verifyOne = async ({ count, expected }) => assert.equal(await count(), expected);
    await Promise.all(this.#counters.map(verifyOne));
  }
}

/** The time and CPU of one or more runs. */
class Cost {
  #latencies = [];
  #ms = 0;
  #micros = { servers: 0, worker: 0, clients: 0 };

  async add({ servers, worker }, run) {
    const ofServers = () => servers.reduce((sum, server) => sum + server.cpuMicros(), 0);
    this.#micros.servers -= ofServers();
    this.#micros.worker -= worker.cpuMicros();
    const usage = process.cpuUsage();
    const started = performance.now();

    this.#latencies = this.#latencies.concat(await run());

    this.#ms += performance.now() - started;
    const { user, system } = process.cpuUsage(usage);
    this.#micros.clients += user + system;
    this.#micros.servers += ofServers();
    this.#micros.worker += worker.cpuMicros();
  }

  get columns() {
    const sorted = Float64Array.from(this.#latencies).sort();
    const { length } = sorted;
    return {
      "Turns/s": (1_000 * length) / this.#ms,
      "p50 ms": sorted[Math.ceil(0.5 * length) - 1],
      "p99 ms": sorted[Math.ceil(0.99 * length) - 1],
      "Servers' CPU µs/turn": this.#micros.servers / length,
      "Worker's CPU µs/turn": this.#micros.worker / length,
      "Clients' CPU µs/turn": this.#micros.clients / length,
    };
  }
}

function stop({ servers, worker }) {
  return Promise.all([worker, ...servers].map((program) => program.kill()));
}

export async function* turns({ clients: counts, seconds, only }) {
  const starts = {
    quorate: [() => startQuorate(3)],
    restate: [() => startRestate(1), () => startRestate(24)],
  };

  for (const start of starts[only] ?? Object.values(starts).flat()) {
    const system = await start();
    // A new cluster may still elect leaders, and Node.js has yet to compile the worker.
    const first = new Clients(Object.values(system.counters)[0], Math.max(...counts));
    await first.runTurns(1);
    await first.runSeconds(seconds);

    for (const [title, counter] of Object.entries(system.counters)) {
      for (const count of counts) {
        const clients = new Clients(counter, count);
        await clients.runSeconds(seconds / 2);

        const cost = new Cost();
        await cost.add(system, () => clients.runSeconds(seconds));
        await clients.verify();
        yield { System: title, Clients: count, ...cost.columns };
      }
    }
    await stop(system);
  }
}

/** Old and new sessions alternate on one cluster, so that only the sessions' age differs. */
export async function* age({ lateTurn }) {
  const system = await startQuorate(3);
  const rounds = Math.ceil((lateTurn * LATE_SHARE) / ROUND_TURNS);
  const before = Math.floor(lateTurn * (1 - LATE_SHARE / 2));
  const old = new Clients(system.counters.Quorate, AGE_SESSIONS);
  await old.runTurns(before);

  const early = new Cost();
  const late = new Cost();
  for (let round = 0; round < rounds; round++) {
    const young = new Clients(system.counters.Quorate, AGE_SESSIONS);
    await young.runTurns(1);
    await early.add(system, () => young.runTurns(ROUND_TURNS));
    await late.add(system, () => old.runTurns(ROUND_TURNS));
  }
  await old.verify();
  await stop(system);

  const ratios = Object.entries(late.columns).map(([name, it]) => [name, it / early.columns[name]]);
  yield { Turns: `2 to ${1 + ROUND_TURNS}`, ...early.columns };
  yield { Turns: `${before + 1} to ${before + rounds * ROUND_TURNS}`, ...late.columns };
  yield { Turns: "Late ÷ early", ...Object.fromEntries(ratios) };
}
