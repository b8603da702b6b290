// Runs the binary as a child, for a package manager that starts the launcher with Node.js.
"use strict";

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const process = require("node:process");

const { binaryPath } = require("./index.cjs");

function fail(error) {
  process.stderr.write(`error: ${error.message}\n`);
  process.exitCode = 127;
}

try {
  const child = spawn(binaryPath(), process.argv.slice(2), { stdio: "inherit" });
  child.on("error", fail);
  child.on("exit", (code, signal) => process.exit(code ?? 128 + constants.signals[signal]));

  // A terminal sends these to the child too, and a second Ctrl-C would stop a node at once.
  for (const signal of ["SIGINT", "SIGQUIT"]) process.on(signal, () => undefined);
  for (const signal of ["SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2"]) {
    process.on(signal, () => child.kill(signal));
  }
} catch (error) {
  fail(error);
}
