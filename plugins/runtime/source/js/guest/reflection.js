// Makes an `async` function that esbuild has compiled look like one. Packages ask that, to decide between
// awaiting a function and passing it a callback. A deploy needs this file too, to load them in Node.js.

const COMPILED = /^[^(){}=]*(?:\([^()]*\))?\s*(?:=>|\{)\s*(?:return\s+)?__async(Generator)?\d*\(/;
const [AsyncFunction, AsyncGeneratorFunction] = (0, eval)("[async () => {}, async function* () {}]").map((one) => one.constructor);
const sourceOf = Function.prototype.toString;
const constructors = new WeakMap();

function constructorOf(value) {
  if (typeof value !== "function") return Function;

  if (!constructors.has(value)) {
    const match = COMPILED.exec(sourceOf.call(value).slice(0, 512));
    const compiled = match?.[1] ? AsyncGeneratorFunction : AsyncFunction;
    constructors.set(value, match ? compiled : Function);
  }
  return constructors.get(value);
}

function deriveOnFunctions(key, derive) {
  Object.defineProperty(Function.prototype, key, {
    get() {
      return derive(constructorOf(this));
    },
    set(value) {
      Object.defineProperty(this, key, { value, writable: true, enumerable: true, configurable: true });
    },
    configurable: true,
  });
}

deriveOnFunctions("constructor", (Class) => Class);
deriveOnFunctions(Symbol.toStringTag, (Class) => (Class === Function ? undefined : Class.name));

// This is how packages reach the prototypes that have no global name.
for (const owner of [Object, Reflect]) {
  const { getPrototypeOf } = owner;
  owner.getPrototypeOf = (value) => {
    const prototype = getPrototypeOf(value);
    return prototype === Function.prototype ? constructorOf(value).prototype : prototype;
  };
}
