// Defines properties as the engine does for its own: writable, configurable and not enumerable.

export function define(target, properties) {
  for (const key of Reflect.ownKeys(properties)) {
    Object.defineProperty(target, key, { value: properties[key], writable: true, configurable: true });
  }
  return target;
}

/** Defines a property whose value is computed at its first use. */
export function defineLazily(target, key, compute) {
  const set = (value) => define(target, { [key]: value })[key];
  Object.defineProperty(target, key, { get: () => set(compute()), set, configurable: true });
}
