// An agent that converts text to upper case. Implements wit/deps/agent/working.wit.

import blobs from "quorate:host/blobs@0.1.0";

import { shout } from "./shout.js";

// A large input arrives as a reference to a blob.
function read(payload) {
  if (payload.tag === "inline") return payload.val;

  const [digest, length] = payload.val;
  const bytes = new Uint8Array(Number(length));
  const reader = blobs.Reader.open(digest);
  try {
    for (let at = 0; at < bytes.length; ) {
      const part = reader.read(1 << 20);
      bytes.set(part, at);
      at += part.length;
    }
  } finally {
    reader[Symbol.dispose]();
  }
  return bytes;
}

export const working = {
  describe: () => ({ name: "my-plugin", capabilities: ["shout"] }),

  handle({ input }) {
    const text = read(input);
    console.log(`shouting ${text.length} bytes`);
    return { tag: "inline", val: shout(text) };
  },
};
