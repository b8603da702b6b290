// An agent whose package.json names no engine. Recurses as deep as its input says.

import clock from "quorate:host/clock@0.1.0";

const depth = (n) => (n === 0 ? 0 : 1 + depth(n - 1));

export const working = {
  describe: () => ({ name: "quickjs", capabilities: ["quickjs"] }),

  handle({ input }) {
    const frames = depth(Number(new TextDecoder().decode(input.val)));
    return { tag: "inline", val: new TextEncoder().encode(`${frames} ${typeof clock.nowMs()}`) };
  },
};
