// The entry point, which runs at build time. Each call starts from a snapshot of its result.

import "./globals.js";

import { compile } from "./compile.js";
import digest from "./digest.txt";
import { answer } from "./run.js";

const NAME = "run-code-javascript";

// The parser builds its tables at first use, which the snapshot then has.
compile("await 0");

export const working = {
  describe: () => ({ name: NAME, capabilities: [NAME] }),

  handle({ input }) {
    const request = JSON.parse(new TextDecoder().decode(input.val));
    return { tag: "inline", val: answer(request, digest) };
  },
};
