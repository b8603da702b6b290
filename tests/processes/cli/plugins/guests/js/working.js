// An agent that uses the web APIs and a CommonJS package. The input's first word selects what it does.

import ms from "ms";

const sleep = (delay) => new Promise((resolve) => setTimeout(resolve, delay, delay));

const commands = {
  print() {
    console.log("%s first", "printed");
    console.log("printed", "second");
    console.error("logged");
  },
  now: () => Math.floor(Date.now() / 1000),
  env: () => process.env.COLOUR,
  random: () => Math.random(),
  uuid: () => crypto.randomUUID(),
  package: () => ms("2 days"),
  race: () => Promise.race([sleep(60_000), sleep(5)]),
  echo: (text) => structuredClone(text),
  async fetch(url) {
    const response = await fetch(url, { signal: AbortSignal.timeout(50_000) });
    return `${response.status} ${response.headers.get("ETag")} ${await response.text()}`;
  },
  stray: () => setTimeout(() => JSON.parse("{"), 2000) && "set",
  async outlast() {
    console.assert(await sleep(2001));
    return Response.json(1).text();
  },
  hang: () => new Promise(() => {}),
  async fail() {
    await Promise.resolve();
    throw new RangeError("out of biscuits");
  },
};

export const working = {
  describe: () => ({ name: "probe", capabilities: ["probe"] }),

  async handle({ input }) {
    const [command, argument] = new TextDecoder().decode(input.val).split(" ");
    if (!commands[command]) throw { tag: "invalid", val: "unknown command" };
    return { tag: "inline", val: new TextEncoder().encode(await commands[command](argument)) };
  },
};
