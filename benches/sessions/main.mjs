// Runs the chosen parts, and prints a Markdown table for each.
import { parseArgs } from "node:util";

import { memory } from "./memory.mjs";
import { age, turns } from "./turns.mjs";

const USAGE = `usage: benches/sessions/run [OPTION...] [PART...]

  turns   Turns per second, latency and CPU on three nodes, beside Restate
  age     The cost of a session's late turns against its early ones
  memory  The memory of an idle session

  --clients N,N   turns: the concurrent clients, each with its own session (32,256)
  --seconds N     turns: the time of each measurement, after half as long a warm-up (6)
  --only SYSTEM   turns: quorate or restate
  --turns N       age: the number of the late turn (2000)
  --sessions N    memory: the idle sessions (100000)
  --short         A smoke test, whose numbers mean nothing`;

const PARTS = { turns, age, memory };
const FULL = { clients: "32,256", seconds: "6", turns: "2000", sessions: "100000" };
const SHORT = { clients: "4", seconds: "1", turns: "20", sessions: "200" };

function fail(message) {
  console.error(`${message}\n\n${USAGE}`);
  process.exit(2);
}

function count(text) {
  return /^[1-9]\d*$/.test(text) ? Number(text) : fail(`"${text}" is not a positive whole number`);
}

function cellText(cell) {
  if (typeof cell !== "number") return cell ?? "-";
  const maximumFractionDigits = cell < 10 ? 2 : cell < 100 ? 1 : 0;
  return cell.toLocaleString("en-US", { maximumFractionDigits });
}

/** Prints each row as soon as it is measured. */
async function printTable(rows) {
  let columns;
  for await (const row of rows) {
    if (!columns) {
      columns = Object.keys(row);
      console.log(`\n| ${columns.join(" | ")} |\n|---|${"---:|".repeat(columns.length - 1)}`);
    }
    console.log(`| ${columns.map((name) => cellText(row[name])).join(" | ")} |`);
  }
}

const options = { short: { type: "boolean" }, help: { type: "boolean" } };
for (const name of [...Object.keys(FULL), "only"]) options[name] = { type: "string" };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (values.help) {
  console.log(USAGE);
  process.exit();
}

const given = { ...(values.short ? SHORT : FULL), ...values };
const parts = positionals.length > 0 ? positionals : Object.keys(PARTS);
for (const part of parts) if (!Object.hasOwn(PARTS, part)) fail(`unknown part "${part}"`);
if (![undefined, "quorate", "restate"].includes(given.only)) fail(`unknown system "${given.only}"`);

const settings = {
  clients: given.clients.split(",").map(count),
  seconds: count(given.seconds),
  only: given.only,
  lateTurn: count(given.turns),
  sessions: count(given.sessions),
};
console.log(`Node.js ${process.version}`);
for (const part of parts) await printTable(PARTS[part](settings));
