/**
 * Lets minified bundles, and several copies of this library in one process, work together.
 *
 * The copies may be of different releases, so the names here and the values behind them are stable.
 */

function brandOf(name: string): symbol {
  return Symbol.for(`quorate.class.${name}`);
}

/** Pins a class's name, and makes `instanceof` accept the instances of its other copies. */
export function identify(Class: { prototype: object }, name: string): void {
  const brand = brandOf(name);
  function hasInstance(this: unknown, value: unknown): boolean {
    // A program's subclass inherits this method.
    if (this !== Class) return Function.prototype[Symbol.hasInstance].call(this, value);
    if (typeof value !== "object" || value === null || !(brand in value)) return false;
    return Reflect.get(value, brand) === true;
  }

  Object.defineProperty(Class, "name", { value: name });
  Object.defineProperty(Class, Symbol.hasInstance, { value: hasInstance });
  Object.defineProperty(Class.prototype, brand, { value: true });
}

/** Calls `callback` whenever `instanceof` finds that this object is of the class `name`. */
export function onRecognized(instance: object, name: string, callback: () => void): void {
  const get = () => {
    callback();
    return true;
  };
  Object.defineProperty(instance, brandOf(name), { get });
}
