// The global console writes to the deployment's log, at the level of each method.

import { writeLog } from "../guest/log.js";
import { format, inspect } from "./util.js";

const LEVELS = { log: "info", info: "info", dirxml: "info", debug: "debug", warn: "warn", error: "error" };

function tableOf(data, only) {
  const isRow = (value) => typeof value === "object" && value !== null;
  const rows = data instanceof Map ? [...data] : Object.entries(data instanceof Set ? [...data] : data);
  const names = only ?? [...new Set(rows.flatMap(([, row]) => (isRow(row) ? Object.keys(row) : [])))];
  const hasValues = rows.some(([, row]) => !isRow(row));
  const show = (value) => inspect(value, { depth: 0, breakLength: Infinity });

  const head = ["(index)", ...names, ...(hasValues ? ["Values"] : [])];
  const body = rows.map(([index, row]) => {
    const cells = names.map((name) => (isRow(row) && Object.hasOwn(row, name) ? show(row[name]) : ""));
    return [String(index), ...cells, ...(hasValues ? [isRow(row) ? "" : show(row)] : [])];
  });

  const widths = head.map((name, at) => body.reduce((width, cells) => Math.max(width, cells[at].length), name.length));
  const line = (cells) => `│ ${cells.map((cell, at) => cell.padEnd(widths[at])).join(" │ ")} │`;
  const rule = ([left, middle, right]) => left + widths.map((width) => "─".repeat(width + 2)).join(middle) + right;
  return [rule("┌┬┐"), line(head), rule("├┼┤"), ...body.map(line), rule("└┴┘")].join("\n");
}

// The methods work without their object, as in `promise.catch(console.error)`.
function methodsOf(write) {
  const counts = new Map();
  const timers = new Map();
  let indent = "";

  const print = (level, text) => write(level, indent ? text.replace(/^/gm, indent) : text);
  const printers = Object.entries(LEVELS).map(([name, level]) => [name, (...values) => print(level, format(...values))]);

  function group(...values) {
    if (values.length > 0) print("info", format(...values));
    indent += "  ";
  }

  function timeLog(label = "default", ...values) {
    if (!timers.has(label)) return print("warn", `Warning: No such label '${label}' for console.timeLog()`);
    print("info", format("%s: %sms", label, (performance.now() - timers.get(label)).toFixed(3), ...values));
  }

  return {
    ...Object.fromEntries(printers),
    assert(holds, ...values) {
      if (!holds) print("warn", values.length > 0 ? `Assertion failed: ${format(...values)}` : "Assertion failed");
    },
    // A log is no terminal.
    clear() {},
    count(label = "default") {
      counts.set(label, (counts.get(label) ?? 0) + 1);
      print("info", `${label}: ${counts.get(label)}`);
    },
    countReset: (label = "default") => void counts.delete(label),
    dir: (value, options) => print("info", inspect(value, { customInspect: false, ...options })),
    group,
    groupCollapsed: group,
    groupEnd: () => void (indent = indent.slice(2)),
    table: (data, only) => print("info", typeof data === "object" && data !== null ? tableOf(data, only) : format(data)),
    time: (label = "default") => void timers.set(label, performance.now()),
    timeLog,
    timeEnd(label = "default") {
      timeLog(label);
      timers.delete(label);
    },
    trace: (...values) => print("error", Object.assign(new Error(format(...values)), { name: "Trace" }).stack),
  };
}

export class Console {
  constructor(options, errors) {
    const { stdout, stderr = stdout } = typeof options.write === "function" ? { stdout: options, stderr: errors } : options;
    const write = (level, text) => void (level === "warn" || level === "error" ? stderr : stdout).write(`${text}\n`);
    Object.assign(this, methodsOf(write));
  }
}

const console = { ...methodsOf(writeLog), Console };

export const { debug, error, info, log, warn } = console;
export default console;
