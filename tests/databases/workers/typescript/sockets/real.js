// Prints the answers of Node.js. usage: node real.js PORTS_AS_JSON

import * as cases from "./cases.js";

const ports = JSON.parse(process.argv[2]);
const answers = {};
for (const [name, run] of Object.entries(cases)) answers[name] = await run(ports);
console.log(JSON.stringify(answers));
