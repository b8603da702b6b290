// Runs the code from the top, and answers its tool calls from the request's rounds.

import { compile } from "./compile.js";
import { consoleOn } from "./console.js";
import { coroutines } from "./coroutines.js";
import { describe, describeSyntaxError, failure, isOutOfMemory, lineAt, lineOf, ToolError } from "./errors.js";
import { defineGlobals } from "./globals.js";
import { Promise, runJobs, subscribe, unhandledStates } from "./promise.js";
import { reseed } from "./shared/random.js";
import { encode } from "./shared/text.js";
import { advanceClockTo, fire, isDue, nextTimer, startClock } from "./time.js";
import { areEqual, encodeValue } from "./values.js";

const CALLS_MAX = 256;
const PRINTED_BYTES_MAX = 64 << 10;
// The size of a call's reply.
const ANSWER_BYTES_MAX = 1 << 20;

// Unwinds the code once the answer is known.
const STOP = new Error("the run has ended");

export function answer(request, digest) {
  startClock(request.clock_ms);
  seedRandom(request.seed);

  const run = new Run(request);
  const { field, json } = run.execute();

  function encodeAnswer(field, json) {
    const printed = field === "calls" ? "" : run.printed;
    return encode(`{"runner":"${digest}","printed":${JSON.stringify(printed)},"${field}":${json}}`);
  }

  // Each character takes at least a byte.
  const encoded = json.length <= ANSWER_BYTES_MAX && encodeAnswer(field, json);
  if (encoded && encoded.length <= ANSWER_BYTES_MAX) return encoded;

  const what = field === "calls" ? "the arguments of the tool calls are" : "the value is";
  const line = field === "calls" ? run.latestCallLine : run.markedLine("reached");
  return encodeAnswer("error", JSON.stringify(failure("LimitError", `${what} larger than the limit of 1 MiB`, line)));
}

function seedRandom(hex) {
  reseed(Uint8Array.fromHex(hex + hex));
  // The first numbers of similar seeds are similar.
  for (let round = 0; round < 8; round++) Math.random();
}

class Run {
  printed = "";
  latestCallLine = null;

  #source;
  #tools;
  #rounds;
  #printedBytes = 0;
  #callCount = 0;
  #open = new Map();
  // The positions of the latest `await` or `return` at the top level, and of the latest `throw`.
  #marks = { reached: undefined, thrown: undefined };
  // How the code's own promise has settled.
  #outcome;
  // The answer's field and its JSON. The first verdict stands, whatever the code catches.
  #verdict;

  constructor({ source, tools, rounds }) {
    this.#source = source;
    this.#tools = tools;
    this.#rounds = rounds;
  }

  markedLine(kind) {
    const position = this.#marks[kind];
    return position === undefined ? null : lineAt(this.#source, position);
  }

  execute() {
    try {
      this.#start();
      for (;;) this.#step();
    } catch (error) {
      // A timer's callback has thrown this, unless it is `STOP`.
      this.#verdict ??= this.#verdictOf(this.#describe(error));
    }
    return this.#verdict;
  }

  #start() {
    let body;
    try {
      body = compile(this.#source);
    } catch (error) {
      this.#fail(error instanceof SyntaxError ? describeSyntaxError(error, this.#source) : this.#describe(error));
    }

    const tools = this.#tools.map((name) => [name, (...args) => this.#call(name, args)]);
    defineGlobals({ console: consoleOn((text) => this.#print(text)), ...Object.fromEntries(tools) });

    const mark = (kind, position, value) => {
      this.#marks[kind] = position;
      return value;
    };
    const main = coroutines.asyncFunction(undefined, [{ ...coroutines, mark }], body);
    subscribe(main, (value) => (this.#outcome = { value }), (error) => (this.#outcome = { error }));
  }

  #step() {
    runJobs(() => this.#verdict);
    if (this.#verdict) throw STOP;
    if (this.#outcome) this.#end();

    // Time passes only once no tool call is open, since the calls take real time.
    const timer = nextTimer();
    if (timer && (isDue(timer) || this.#open.size === 0)) return fire(timer);
    if (this.#open.size > 0) return this.#deliverRound();

    this.#checkRejections();
    const message = "the code waits for something that can never happen: no tool call or timer is open";
    this.#fail(failure("DeadlockError", message, this.markedLine("reached")));
  }

  #print(text) {
    if (this.#verdict) throw STOP;

    const bytes = encode(text.slice(0, PRINTED_BYTES_MAX + 1));
    const spareBytes = PRINTED_BYTES_MAX - this.#printedBytes;
    this.#printedBytes += bytes.length;
    if (bytes.length <= spareBytes) return void (this.printed += text.toWellFormed());

    // As a stream, the decoder holds back a character that is cut in two.
    this.printed += new TextDecoder().decode(bytes.subarray(0, spareBytes), { stream: true });
    this.#exceed("printed more than the limit of 64 KiB");
  }

  #call(tool, args) {
    if (this.#verdict) throw STOP;
    if (this.#callCount === CALLS_MAX) this.#exceed(`made more than the limit of ${CALLS_MAX} tool calls`);

    const json = encodeValue(args, `in the call to \`${tool}\`, arguments`);
    // Created here, where the stack has the line of the call.
    const error = new ToolError();
    this.latestCallLine = lineOf(error);

    return new Promise((resolve, reject) => {
      this.#open.set(this.#callCount++, { tool, json, error, resolve, reject });
    });
  }

  // Completes the open calls from the next round, or else asks for their results.
  #deliverRound() {
    const round = this.#rounds.shift();
    if (!round) {
      const encodeCall = ([number, { tool, json }]) =>
        `{"call":${number},"tool":${JSON.stringify(tool)},"arguments":${json},"keywords":{}}`;
      this.#stop({ field: "calls", json: `[${[...this.#open].map(encodeCall)}]` });
    }

    advanceClockTo(round.clock_ms);
    for (const result of round.results) {
      const call = this.#open.get(result.call);
      const matches = call?.tool === result.tool && areEqual(JSON.parse(call.json), result.arguments);
      if (!matches) this.#stop(mismatch(result, call));
      this.#open.delete(result.call);

      if (typeof result.error === "string") call.reject(withMessage(call.error, result.error));
      else call.resolve(result.value ?? null);
    }
  }

  #end() {
    const forgotten = this.#findForgottenCall();

    if ("error" in this.#outcome) {
      const described = this.#describe(this.#outcome.error);
      if (forgotten) described.message += `; \`${forgotten.tool}(...)\` on line ${forgotten.line} may lack an \`await\``;
      this.#fail(described);
    }
    if (forgotten) {
      const message = `the code ended without waiting for \`${forgotten.tool}(...)\`; add \`await\` there, and before \
the call of each async function around it (\`forEach\` never waits)`;
      this.#fail(failure("MissingAwaitError", message, forgotten.line));
    }
    this.#checkRejections();

    let json;
    try {
      json = encodeValue(this.#outcome.value, "value");
    } catch (error) {
      this.#fail({ ...this.#describe(error), line: this.markedLine("reached") });
    }
    this.#stop(this.#unusedRound() ?? { field: "value", json });
  }

  // An open call that has only lost a race, or whose `Promise.all` has failed, is not forgotten.
  #findForgottenCall() {
    const [call] = this.#open.values();
    if (!call || !unhandledStates().some(({ state }) => state === "pending")) return undefined;
    return { tool: call.tool, line: lineOf(call.error) };
  }

  // As in Node.js, a rejection that nothing handles is an error.
  #checkRejections() {
    const rejected = unhandledStates().find(({ state }) => state === "rejected");
    if (rejected) this.#fail(this.#describe(rejected.value));
  }

  #describe(error) {
    if (isOutOfMemory(error, this.#source))
      return failure("LimitError", "the code needed more memory than the limit of 128 MiB", lineOf(error));

    const described = describe(error, this.#tools);
    return { ...described, line: described.line ?? this.markedLine(error instanceof Error ? "reached" : "thrown") };
  }

  #unusedRound() {
    const [result] = this.#rounds.flatMap((round) => round.results);
    return result && mismatch(result, undefined);
  }

  #verdictOf(error) {
    // A longer request leaves less memory, so a replay may reach that limit earlier.
    const unused = error.type === "LimitError" ? undefined : this.#unusedRound();
    return unused ?? { field: "error", json: JSON.stringify(error) };
  }

  #exceed(what) {
    this.#fail(failure("LimitError", `the code ${what}`, lineOf(new Error())));
  }

  #fail(error) {
    this.#stop(this.#verdictOf(error));
  }

  #stop(verdict) {
    this.#verdict ??= verdict;
    throw STOP;
  }
}

function withMessage(error, message) {
  Object.defineProperty(error, "message", { value: message, writable: true, configurable: true });
  error.stack = error.stack.replace(error.name, () => String(error));
  return error;
}

function mismatch(recorded, call) {
  let made = "has not made it";
  if (call) {
    const difference = call.tool === recorded.tool ? "passes other arguments" : `calls \`${call.tool}\``;
    made = `${difference} on line ${lineOf(call.error)}`;
  }

  const reason = `call ${recorded.call} is recorded for \`${recorded.tool}\`, but the code ${made}`;
  return { field: "mismatch", json: JSON.stringify(reason) };
}
