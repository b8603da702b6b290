import { spawn } from "node:child_process";

/** Runs a program to its end. Returns whether it `succeeded`, its standard output, and all that it `printed`. */
export function run(program, args, options) {
  // On Windows, npm and its like are batch files.
  const shell = process.platform === "win32" && program !== process.execPath;
  const child = spawn(program, args, { ...options, shell, stdio: ["ignore", "pipe", "pipe"] });

  let stdout = "";
  let stderr = "";
  child.stdout.setEncoding("utf8").on("data", (text) => (stdout += text));
  child.stderr.setEncoding("utf8").on("data", (text) => (stderr += text));

  return new Promise((resolve) => {
    child.on("error", ({ message }) => resolve({ succeeded: false, stdout, printed: message }));
    child.on("close", (code) => resolve({ succeeded: code === 0, stdout, printed: (stdout + stderr).trim() }));
  });
}

/** Runs a script of the interpreter's project in a Node.js of its own, and returns its standard output. */
export async function runScript(args, options) {
  const { succeeded, stdout, printed } = await run(process.execPath, ["--no-warnings", ...args], options);
  if (!succeeded) throw new Error(`${args[0]} failed: ${printed}`);
  return stdout;
}
