// node-inspect-extracted lists this object's members as it loads, and the engine lacks it.

globalThis.Atomics = {};
