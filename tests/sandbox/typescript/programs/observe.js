// Runs a case, and records what it observes.
//
// A case is an exported function that takes a `Probe` and registers functions with it. They then run
// in order, and their results must be the same in both runtimes.

// The checker generates this file, with a lazy import of each program in the deployment.
import programs from "./index.js";

// The worker imports this module as it loads, and so before any attempt.
export const keyAtImport = process.env.OPENAI_API_KEY;

const SAMPLES = 25;
const ALPHABET = [..."abcXYZ019 \t\n.,-_/%+&=<>\"'\\éÉßøñİıǆΩж中あ한\u0301\u200d\ufb01😀"];

/** Generates arguments with a Lehmer generator, whose products are exact in a double. */
class Random {
  #state;

  constructor(seed) {
    this.#state = 1 + (Math.abs(seed) % 2147483646);
  }

  integer(low, high) {
    this.#state = (this.#state * 48271) % 2147483647;
    return low + (this.#state % (high - low + 1));
  }

  pick(choices) {
    return choices[this.integer(0, choices.length - 1)];
  }

  text(alphabet = ALPHABET) {
    return Array.from({ length: this.integer(0, 15) }, () => this.pick(alphabet)).join("");
  }

  bytes(length = this.integer(0, 40)) {
    return Uint8Array.from({ length }, () => this.integer(0, 255));
  }

  /** A time between 1990 and 2026, for which time zone databases agree. */
  date() {
    return new Date(this.integer(631_152_000, 1_767_225_600) * 1000);
  }
}

function createProbe(request, queue) {
  const random = new Random(request.seed);
  const label = (action) => String(action).replace(/\s+/g, " ").slice(0, 200);

  return {
    url: request.url,
    key: process.env.OPENAI_API_KEY,

    /** Observes the result of an action that must not throw in Node.js. */
    see(action) {
      queue.push({ label: label(action), action, mayThrow: false });
    },

    /** Observes the name and the code of the error that an action throws. */
    fails(action) {
      queue.push({ label: label(action), action, mayThrow: true, mustThrow: true });
    },

    /** Observes an action's result or error for each of several generated argument lists. */
    sample(generate, action) {
      for (let index = 0; index < SAMPLES; index++) {
        const values = generate(random);
        const described = `${label(action)} with ${show(values)}`;
        queue.push({ label: described, action: () => action(...values), mayThrow: true });
      }
    },
  };
}

/** Describes a value without `util.inspect`, which is itself under test. */
function show(value) {
  if (typeof value === "string") return JSON.stringify(value);
  if (typeof value === "bigint") return `${value}n`;
  if (typeof value === "function") return "function";
  if (Object.is(value, -0)) return "-0";
  if (value === null || typeof value !== "object") return String(value);

  if (value instanceof Error) return `${value.name}(${value.code ?? ""})`;
  if (value instanceof Date) return `Date(${value.getTime()})`;
  if (value instanceof RegExp) return String(value);
  if (value instanceof ArrayBuffer) return `ArrayBuffer(${new Uint8Array(value).join()})`;
  if (value instanceof Map || value instanceof Set)
    return `${value.constructor.name}${show([...value])}`;
  if (Array.isArray(value)) return `[${value.map(show).join(", ")}]`;
  if (ArrayBuffer.isView(value)) {
    // A bundler may rename the class Buffer.
    const kind = "readUInt8" in value ? "Buffer" : value[Symbol.toStringTag];
    return `${kind}(${Array.from(value).join()})`;
  }

  const keys = Object.keys(value).sort();
  return `{${keys.map((key) => `${key}: ${show(value[key])}`).join(", ")}}`;
}

/** The message includes those of the causes, because libraries wrap the sandbox's refusals. */
function thrown(label, error, isExpected) {
  const chain = [];
  for (let cause = error; cause && !chain.includes(cause); cause = cause.cause) chain.push(cause);
  const message = chain.map((cause) => cause.message ?? String(cause)).join("; ");

  const observation = { label, value: `threw ${show(error)}`, message };
  if (!isExpected) observation.unexpected = `${message}\n${error?.stack}`;
  return observation;
}

async function observe({ label, action, mayThrow, mustThrow }) {
  try {
    const value = show(await action());
    return mustThrow ? { label, value, unexpected: "it did not throw" } : { label, value };
  } catch (error) {
    // A misspelt name would otherwise count as the expected error.
    return thrown(label, error, mayThrow && !(error instanceof ReferenceError));
  }
}

export async function run(text) {
  const request = JSON.parse(text);
  const queue = [];
  try {
    const program = await programs[request.module]();
    await program[request.function](createProbe(request, queue));
  } catch (error) {
    return JSON.stringify([thrown("an exception ended the case", error, false)]);
  }

  const observations = [];
  for (const entry of queue) observations.push(await observe(entry));
  return JSON.stringify(observations);
}

/** Collects the items of an async iterable, such as a stream. */
export async function collect(iterable) {
  const items = [];
  for await (const item of iterable) items.push(item);
  return items;
}
