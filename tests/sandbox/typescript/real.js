// Runs one case in Node.js. Usage: real.js REQUEST RESULT_FILE

import { writeFileSync } from "node:fs";

import { run } from "./programs/observe.js";

const [request, file] = process.argv.slice(2);
writeFileSync(file, await run(request));
// A client's idle connections would keep the process alive.
process.exit(0);
