// Completes a stand-in with the names that Node.js has, so that the use of a missing one is refused by
// name. packaging/shapes.mjs describes a shape.

import { define } from "./define.js";
import { refusal } from "./errors.js";

/** Returns a function that throws when it is called or constructed. A class can still extend it. */
export function refusing(what) {
  return function refused() {
    throw refusal(what);
  };
}

/** `describe` turns a member's name into the words of its refusal. */
export function complete(target, { functions = [], constants = {}, others = [] }, describe) {
  const lacks = (name) => !(name in target) || (name in Object.prototype && !Object.hasOwn(target, name));

  for (const name of functions.filter(lacks)) target[name] = refusing(describe(name));
  for (const name of Object.keys(constants).filter(lacks)) target[name] = constants[name];
  for (const name of others.filter(lacks)) {
    const set = (value) => define(target, { [name]: value });
    Object.defineProperty(target, name, { get: refusing(describe(name)), set, configurable: true });
  }
  return target;
}
