// Prints the reference of the TypeScript client, from the declarations that its package ships.

import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

const ROOT = fileURLToPath(new URL("../..", import.meta.url));
const PACKAGE = join(ROOT, "host/clients/typescript");
// docs/site/client-references installs the compiler there.
const TOOLS = join(ROOT, "target/linters/node_modules");
const ts = createRequire(import.meta.url)(join(TOOLS, "typescript"));

const MODULES = { quorate: "index", "quorate/testing": "testing", "quorate/ai": "ai/index" };
// These come first, and the other names follow in alphabetical order.
const MAIN = ["Client", "Worker", "Job", "RunningJob", "Workflow", "TaskJob", "EmittingJob", "SessionJob", "Session"];
const WIDTH = 88;

const HEADER = `# TypeScript client

<!-- Generated from host/clients/typescript/src. To update: docs/site/client-references -->

This page lists every public class, method and option of the package \`quorate\`. [Clients](../guides/clients.md)
and [Writing handlers](../guides/handlers.md) show how to use them.`;

/** Compiles the package's declarations, which have inferred types and lack internal members. */
function declarations(folder) {
  const { config } = ts.readConfigFile(join(PACKAGE, "tsconfig.json"), ts.sys.readFile);
  const { options, fileNames } = ts.parseJsonConfigFileContent(config, ts.sys, PACKAGE);
  const typeRoots = [join(TOOLS, "@types")];
  const settings = { ...options, typeRoots, outDir: folder, emitDeclarationOnly: true, noCheck: true };
  if (ts.createProgram(fileNames, settings).emit().emitSkipped) {
    throw new Error("the client's declarations do not compile; run tsc to see why");
  }

  const entries = Object.values(MODULES).map((name) => join(folder, `${name}.d.ts`));
  return ts.createProgram(entries, { ...options, typeRoots, rootDir: folder });
}

/** Returns the Markdown of a doc comment. */
function prose(comment = "") {
  return comment
    .replace(/^\/\*\*\s*|\s*\*\/$/g, "")
    .replace(/^ *\* ?/gm, "")
    .replace(/\{@link ([^}]+)\}/g, "`$1`");
}

function docComment(node) {
  return prose(node.jsDoc?.at(-1).getText());
}

/** Returns a declaration as a reader would write it: without `export` or an import's prefix. */
function source(node) {
  const { character } = node.getSourceFile().getLineAndCharacterOfPosition(node.getStart());
  return node
    .getText()
    .replace(new RegExp(`^ {${character}}`, "gm"), "")
    .replace(/^(?: {4})+/gm, (indent) => indent.slice(indent.length / 2))
    .replace(/^(export |declare )+/, "")
    .replace(/\b(?:options|records)\.(?=[A-Z])/g, "");
}

/** Returns a signature on one line if it fits, and otherwise with a line for each parameter. */
function signature(node) {
  const flat = (text) =>
    text
      .replace(/\/\*\*.*?\*\//gs, "")
      .replace(/\s+/g, " ")
      .replace(/; }/g, " }");
  const whole = flat(source(node));
  if (whole.length <= WIDTH || !node.parameters?.length) return whole;

  const parameters = node.parameters.map((parameter) => flat(source(parameter)));
  const start = whole.indexOf(parameters[0], whole.indexOf("("));
  const end = whole.lastIndexOf(`${parameters.at(-1)})`) + parameters.at(-1).length;
  const lines = parameters.map((parameter) => `  ${parameter},\n`).join("");
  return `${whole.slice(0, start)}\n${lines}${whole.slice(end)}`;
}

function code(text) {
  return `\`\`\`ts\n${text}\n\`\`\``;
}

/** Overloads share a block, up to the next one that has a comment of its own. */
function* overloads(nodes) {
  const groups = [];
  for (const node of nodes) {
    if (groups.length === 0 || docComment(node)) groups.push([]);
    groups.at(-1).push(node);
  }

  for (const group of groups) {
    yield code(group.map(signature).join("\n"));
    yield docComment(group[0]);
  }
}

/** Returns a class or an interface with its constructor and properties, but without its methods. */
function outline(node, members) {
  const head = source(node).split(/ \{(?:\n|\})/)[0];
  const lines = members.flatMap((member) => {
    const comment = docComment(member).replace(/^(?=.)/gm, "// ");
    const text = ts.isConstructorDeclaration(member) ? signature(member) : source(member);
    return comment ? [comment, text] : [text];
  });
  return code(lines.length ? `${head} {\n${lines.join("\n").replace(/^(?=.)/gm, "  ")}\n}` : head);
}

function* section(name, nodes) {
  const [node] = nodes;
  if (ts.isFunctionDeclaration(node)) {
    yield `## function ${name}`;
    yield* overloads(nodes);
    return;
  }

  if (ts.isTypeAliasDeclaration(node)) {
    yield* [`## type ${name}`, docComment(node), code(source(node))];
    return;
  }

  const isPrivate = (member) =>
    ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Private || member.name?.getText().startsWith("#");
  const isMethod = (member) =>
    (ts.isMethodDeclaration(member) || ts.isMethodSignature(member)) && ts.isIdentifier(member.name);
  const members = node.members.filter((member) => !isPrivate(member));
  const methods = members.filter(isMethod);
  const others = members.filter((member) => !isMethod(member));

  yield `## ${ts.isClassDeclaration(node) ? "class" : "interface"} ${name}`;
  yield docComment(node);
  yield outline(node, others);
  for (const method of new Set(methods.map((member) => member.name.text))) {
    yield `### ${name}.${method}`;
    yield* overloads(methods.filter((member) => member.name.text === method));
  }
}

function* paragraphs(folder) {
  const program = declarations(folder);
  const checker = program.getTypeChecker();
  const rank = ({ name }) => (MAIN.includes(name) ? MAIN.indexOf(name) : MAIN.length);

  yield HEADER;
  for (const [module, file] of Object.entries(MODULES)) {
    if (module !== "quorate") yield `## module ${module}`;
    yield prose(readFileSync(join(PACKAGE, `src/${file}.ts`), "utf8").match(/^\/\*\*.*?\*\//s)?.[0]);

    const entry = checker.getSymbolAtLocation(program.getSourceFile(join(folder, `${file}.d.ts`)));
    const exported = checker.getExportsOfModule(entry);
    exported.sort((a, b) => rank(a) - rank(b) || (a.name < b.name ? -1 : 1));
    for (const symbol of exported) {
      const target = symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
      yield* section(symbol.name, target.declarations);
    }
  }
}

const folder = mkdtempSync(join(tmpdir(), "quorate-declarations-"));
try {
  console.log([...paragraphs(folder)].filter(Boolean).join("\n\n"));
} finally {
  rmSync(folder, { recursive: true });
}
