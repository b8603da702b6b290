// Rewrites the code as a generator's body, and its async functions as generators too, because the
// engine's `await` needs its own job queue (see promise.js). Every line keeps its number.

import { Parser } from "acorn";

// The variable through which lowered code reaches coroutines.js and its run.
export const $ = "$runner";

const OPTIONS = { ecmaVersion: 2025, allowAwaitOutsideFunction: true, allowReturnOutsideFunction: true };

const NO_MODULES = "the code cannot import or export modules; it has only its tools and the standard globals";

// A statement that starts like this was meant as an object, but is a block.
const OBJECT_START = /^\{\s*(?:[\w$]+\s*[:,}]|["'].*?["']\s*:|\.\.\.)/;
const NO_BARE_OBJECT = "an object needs `return` before it, or else it is read as a block";

// Changes to a text. The parser finishes inner nodes first, and their changes must end up inside.
class Edits {
  #edits = [];

  open(at, text) {
    this.#edits.push({ at, end: at, text, order: 2 ** 30 - this.#edits.length });
  }

  close(at, text) {
    this.#edits.push({ at, end: at, text, order: this.#edits.length });
  }

  wrap({ start, end }, before, after) {
    this.open(start, before);
    this.close(end, after);
  }

  replace(at, end, text) {
    this.#edits.push({ at, end, text, order: 2 ** 31 });
  }

  applyTo(source) {
    let result = "";
    let copied = 0;
    for (const { at, end, text } of this.#edits.sort((a, b) => a.at - b.at || a.order - b.order)) {
      result += source.slice(copied, at) + text;
      copied = end;
    }
    return result + source.slice(copied);
  }
}

// Collects the edits while it parses, which saves a walk over the tree.
class Lowerer extends Parser {
  edits = new Edits();

  parseFunctionParams(node) {
    node.paramsStart = this.start;
    return super.parseFunctionParams(node);
  }

  parseArrowExpression(node, ...rest) {
    node.arrowEnd = this.lastTokEnd;
    return super.parseArrowExpression(node, ...rest);
  }

  parseStatement(context, isTopLevel, ...rest) {
    if (this.type.keyword === "import" || this.type.keyword === "export") this.raise(this.start, NO_MODULES);
    if (isTopLevel && this.type.label === "{" && OBJECT_START.test(this.input.slice(this.start)))
      this.raise(this.start, NO_BARE_OBJECT);

    const statement = super.parseStatement(context, isTopLevel, ...rest);
    // A loop's labels must stay directly before it.
    if (!context?.endsWith("label")) this.#wrapAsyncLoop(statement);
    return statement;
  }

  finishNode(node, type) {
    super.finishNode(node, type);

    switch (type) {
      case "AwaitExpression":
        if (!this.inFunction) this.mark("reached", node.argument);
        // This starts with a name, because a parenthesis would continue a line without a semicolon.
        this.edits.replace(node.start, node.start + "await".length, `${$}.resumed(yield ${$}.wait(`);
        this.edits.close(node.end, "))");
        break;
      case "YieldExpression":
        if (node.delegate && this.inAsync) this.edits.wrap(node.argument, `${$}.delegate((`, "))");
        break;
      case "FunctionDeclaration":
      case "FunctionExpression":
        if (node.async && node.paramsStart !== undefined) this.#lowerFunction(node);
        break;
      case "Property":
      case "MethodDefinition":
        if (node.value.async && (node.method || type === "MethodDefinition")) this.#lowerMethod(node);
        break;
      case "ArrowFunctionExpression":
        if (node.async) this.#lowerArrow(node);
        break;
      case "ReturnStatement":
        if (node.argument && !this.inFunction) this.mark("reached", node.argument);
        break;
      case "ThrowStatement":
        this.mark("thrown", node.argument);
        break;
      case "ImportExpression":
        this.raise(node.start, NO_MODULES);
    }
    return node;
  }

  // Tells the run a position. No stack has the line of a value or a deadlock, or of a thrown string.
  mark(kind, expression) {
    this.edits.wrap(expression, ` ${$}.mark("${kind}", ${expression.start}, (`, "))");
  }

  #removeKeywords(start, end) {
    const head = this.input.slice(start, end);
    this.edits.replace(start, end, head.replace("async", "").replace("*", " "));
  }

  #driver(node) {
    return `${$}.${node.generator ? "asyncGenerator" : "asyncFunction"}`;
  }

  #lowerFunction(node) {
    this.#removeKeywords(node.start, node.id?.start ?? node.paramsStart);

    const body = { start: node.paramsStart, end: node.end };
    this.edits.wrap(body, `() { return ${this.#driver(node)}(this, arguments, function* `, ") }");
  }

  #lowerMethod(node) {
    this.#removeKeywords(node.start, node.key.start);

    // Only a method may use `super`, so the generator is one of an object that forwards it.
    const usesSuper = /\bsuper\b/.test(this.input.slice(node.value.start, node.end));
    const parent = "__proto__: new Proxy({}, { get: (_, key) => super[key] })";
    const [before, after] = usesSuper ? [`{ ${parent}, *body`, "}.body"] : ["function* ", ""];
    this.edits.wrap(node.value, `() { return ${this.#driver(node.value)}(this, arguments, ${before}`, `${after}) }`);
  }

  #lowerArrow(node) {
    this.edits.replace(node.start, node.start + "async".length, "");

    const body = { start: node.arrowEnd, end: node.end };
    const args = /\barguments\b/.test(this.input.slice(body.start, body.end)) ? "arguments" : "[]";
    const call = `${$}.asyncFunction(this, ${args}, function* ()`;
    if (node.expression) this.edits.wrap(body, ` ${call} { return (`, ") })");
    else this.edits.wrap(body, ` { return ${call}`, ") }");
  }

  #wrapAsyncLoop(statement) {
    let loop = statement;
    while (loop.type === "LabeledStatement") loop = loop.body;
    if (!loop.await) return;

    const keyword = this.input.indexOf("await", loop.start);
    this.edits.replace(keyword, keyword + "await".length, "");
    this.edits.wrap(loop.right, ` yield* ${$}Loop.take(${$}Loop.iterator ?? (`, "))");

    const before = `{ const ${$}Loop = ${$}.loop(); try { while (!${$}Loop.isOver) `;
    this.edits.wrap(statement, before, `} finally { yield* ${$}Loop.close() } }`);
  }
}

// Without a `return`, the value of the lowered code is that of its last expression. The parser's syntax
// errors have the position `pos`.
export function lower(source) {
  const lowerer = new Lowerer(OPTIONS, source);
  const { edits } = lowerer;

  const last = lowerer.parse().body.findLast((statement) => statement.type !== "EmptyStatement");
  if (last?.type === "ExpressionStatement") {
    lowerer.mark("reached", last.expression);
    edits.open(last.start, ";return ");
  }
  return edits.applyTo(source);
}
