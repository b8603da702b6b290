// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.

import { shout } from "./shout.js";

export const working = {
  describe: () => ({ name: "my-plugin", capabilities: ["shout"] }),

  handle({ input }) {
    if (input.tag !== "inline") throw { tag: "invalid", val: "send the text inline" };
    console.log(`shouting ${input.val.length} bytes`);
    return { tag: "inline", val: shout(input.val) };
  },
};
