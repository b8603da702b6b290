// An agent on QuickJS that leaves async generators early, and replies with their cleanups.

async function* inner(log) {
  try {
    yield 1;
  } finally {
    await null;
    log.push("inner");
  }
}

async function* outer(log) {
  try {
    yield* inner(log);
  } finally {
    await null;
    log.push("outer");
  }
}

export const working = {
  describe: () => ({ name: "generators", capabilities: ["generators"] }),

  async handle() {
    const log = [];
    for await (const item of inner(log)) if (item) break;
    for await (const item of outer(log)) if (item) break;
    return { tag: "inline", val: new TextEncoder().encode(log.join()) };
  },
};
