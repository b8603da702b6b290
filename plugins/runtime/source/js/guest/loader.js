// Links the scripts of a deployment. packaging/script.mjs describes them, and each gets a `Loader` as
// `$sandbox`. A deploy uses this file too, when it runs the source in Node.js to find its handlers.

import { defineLazily } from "./define.js";
import { refusal, withCode } from "./errors.js";
import { complete } from "./shapes.js";

const withoutPrefix = (name) => name.replace(/^node:/, "");

export class Loader {
  #surroundings;
  #index;
  #modules = new Map();
  #packages;
  // For each file that uses `createRequire`, the modules that it names.
  #links = new Map();

  /**
   * `provided` has the modules that need no script, and `shapes` those of Node.js. `readFile` returns a
   * `Buffer` or `undefined`. `evaluate` takes a script's text, and returns its value.
   */
  constructor(surroundings) {
    this.#surroundings = surroundings;
  }

  /** The contents of the packages' layer, as packaging/layer.mjs describes them. */
  get index() {
    this.#index ??= this.readJson("/quorate/index.json") ?? { modules: [], files: {} };
    return this.#index;
  }

  get shapes() {
    return this.#surroundings.shapes;
  }

  isBuiltin(name) {
    return Object.hasOwn(this.shapes, withoutPrefix(name));
  }

  readFile(path) {
    return this.#surroundings.readFile(path);
  }

  readJson(path) {
    const content = this.readFile(path);
    return content && JSON.parse(content.toString());
  }

  /** Evaluates a script, and returns the result of its function. */
  run(path, ...args) {
    const script = this.#surroundings.evaluate(this.readFile(path).toString());
    return script(this, ...args);
  }

  /** Returns a module that the interpreter or the layer has, such as `node:zlib` or `intl/zones`. */
  module = (name) => {
    if (name === "sandbox") return this;
    if (!this.#modules.has(name)) this.#modules.set(name, this.#load(name));
    return this.#modules.get(name);
  };

  #load(name) {
    const exported = this.#surroundings.provided[name] ?? this.#runModule(name);
    if (!name.startsWith("node:")) return exported;

    const { default: whole, ...named } = exported ?? {};
    const module = whole ?? {};
    for (const [key, value] of Object.entries(named)) if (!(key in module)) module[key] = value;

    // An absent module still has its parts, such as `promises` of `node:dns`.
    const hasPromises = this.isBuiltin(`${name}/promises`) && !("promises" in module);
    if (hasPromises) defineLazily(module, "promises", () => this.module(`${name}/promises`));
    return complete(module, this.shapes[withoutPrefix(name)] ?? {}, (member) => `${member} of ${name}`);
  }

  #runModule(name) {
    if (!this.index.modules.includes(name)) return undefined;

    const module = {};
    this.run(`/quorate/modules/${name.replace(":", "/")}.js`, module, this.module);
    return module.exports;
  }

  /** Returns the module behind a global such as `Intl`. The layer has it only if the code names that. */
  feature(name, word) {
    const module = this.module(name);
    if (module) return module;
    throw refusal(`${word} in this deployment, because its code does not name it`, `write \`${word}\` in the source, and deploy again`);
  }

  /** Evaluates a file of a package, and returns its exports, or their promise if it has a top-level `await`. */
  package(id) {
    this.#packages ??= this.run("/quorate/packages.js");
    return this.#packages[id]();
  }

  link(file, modules) {
    this.#links.set(file, modules);
  }

  /** Returns the `require` for the names that the bundler could not follow. */
  requireFrom(file) {
    const missing = (name) => {
      const advice = "import it by a literal name, or add its package to package.json";
      return withCode("MODULE_NOT_FOUND", new Error(`Cannot find module '${name}': the sandbox has only the modules that the deploy could find; ${advice}`));
    };

    const resolve = (name) => {
      if (this.isBuiltin(name)) return name;

      const path = /^[./]/.test(name) && decodeURIComponent(new URL(name, `file://${file}`).pathname);
      if (!Object.hasOwn(this.index.files, path)) throw missing(name);
      return path;
    };

    const require = (name) => {
      const linked = this.#links.get(file);
      if (linked && Object.hasOwn(linked, name)) return linked[name]();

      const path = resolve(name);
      if (!path.startsWith("/")) return this.module(`node:${withoutPrefix(name)}`);
      if (!path.endsWith(".json")) throw missing(name);
      return this.readJson(path);
    };
    return Object.assign(require, { resolve, cache: {} });
  }
}
