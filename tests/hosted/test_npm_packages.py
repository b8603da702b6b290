"""Which packages a TypeScript worker gets, and how they are stored and linked."""

import json
import re
import shutil
import subprocess

from hosting import HostedTest

VERSION = """import { Worker } from "quorate";
import ms from "ms/package.json";
await new Worker().task("work", () => ms.version).run();
"""
# For each tool, its lock file, and the command that writes it.
TOOLS = {
    "npm": ("package-lock.json", ["npm", "install"]),
    "pnpm": ("pnpm-lock.yaml", ["npx", "--yes", "pnpm@10", "install"]),
    "yarn": ("yarn.lock", ["npx", "--yes", "yarn@1", "install"]),
}


def files_in(folder):
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


class Locks(HostedTest):
    def clone(self, tool, root, member="."):
        """Leaves a fresh clone, whose lock pins ms 2.1.1 although its range allows newer ones."""
        lock, command = TOOLS[tool]
        manifest = root / member / "package.json"
        others = json.loads(manifest.read_text()) if manifest.exists() else {}
        others.setdefault("dependencies", {})["ms"] = "2.1.1"
        manifest.parent.mkdir(parents=True, exist_ok=True)
        manifest.write_text(json.dumps(others, indent=2))

        subprocess.run(command, cwd=root, check=True, capture_output=True)
        for folder in (root / member / "node_modules", root / "node_modules"):
            shutil.rmtree(folder, ignore_errors=True)

        for file in (manifest, root / lock):
            text = file.read_text().replace('"ms": "2.1.1"', '"ms": "^2.1.1"')
            text = text.replace("specifier: 2.1.1", "specifier: ^2.1.1")
            file.write_text(text.replace("\nms@2.1.1:", "\nms@^2.1.1:"))

    def test_a_fresh_clone_ships_the_locked_version_and_stays_unchanged(self):
        for tool in TOOLS:
            with self.subTest(tool):
                root = self.space.folder / tool
                self.clone(tool, root)
                entry = self.space.write(f"{tool}/worker.ts", f"// {tool}\n{VERSION}")
                before = files_in(root)

                self.space.quorate("agent", "deploy", entry)
                self.assertEqual(self.space.result("work").text, "2.1.1")
                self.assertEqual(files_in(root), before)

    def test_the_lock_wins_over_what_is_installed(self):
        self.clone("npm", self.space.folder)
        self.space.write("node_modules/ms/package.json", '{"name": "ms", "version": "2.1.3"}')

        self.space.deploy(VERSION)
        self.assertEqual(self.space.result("work").text, "2.1.1")

    def test_a_lock_that_is_out_of_date_is_refused(self):
        self.clone("pnpm", self.space.folder)
        self.space.write("package.json", '{"dependencies": {"ms": "^2.1.3"}}')

        refused = self.space.attempt("agent", "deploy", self.space.write("worker.ts", VERSION))
        self.assertEqual(refused.returncode, 7, refused.stderr)
        self.assertIn("if pnpm-lock.yaml is out of date, run `pnpm install`", refused.stderr)

    def test_a_member_of_a_workspace_uses_its_lock_and_its_siblings(self):
        self.space.write("pnpm-workspace.yaml", "packages:\n  - 'apps/*'\n  - shared\n")
        self.space.write("package.json", '{"private": true}')
        self.space.write("shared/package.json", '{"name": "shared", "exports": "./index.ts"}')
        self.space.write("shared/index.ts", 'export const unit: string = "first";')
        self.space.write("apps/bot/package.json", '{"dependencies": {"shared": "workspace:*"}}')
        self.clone("pnpm", self.space.folder, "apps/bot")

        source = 'import { unit } from "shared";' + VERSION.replace("=> ms", "=> unit + ms")
        self.space.deploy(source, name="apps/bot/worker.ts")
        self.assertEqual(self.space.result("work").text, "first2.1.1")

        self.space.write("shared/index.ts", 'export const unit: string = "second";')
        printed = self.space.deploy(source, name="apps/bot/worker.ts")
        self.assertNotIn("installing", printed)
        self.assertEqual(self.space.result("work").text, "second2.1.1")

    def test_an_alias_wins_over_a_package_of_its_name(self):
        self.clone("npm", self.space.folder)
        self.space.write("node_modules/ms/index.js", "")
        self.space.write("tsconfig.json", '{"compilerOptions": {"paths": {"ms": ["./own.ts"]}}}')
        self.space.write("own.ts", 'export default { version: "own" };')

        self.space.deploy(VERSION.replace("ms/package.json", "ms"))
        self.assertEqual(self.space.result("work").text, "own")

    def test_a_copied_local_package_leaves_its_private_files_out(self):
        index = 'exports.has = (name) => require("fs").existsSync(`${__dirname}/${name}`);'
        self.space.write("local/package.json", '{"name": "local", "version": "1.0.0"}')
        self.space.write("local/index.js", index)
        for name in ("words.txt", "key.pem", ".env"):
            self.space.write(f"local/{name}", "hoot")
        self.space.write(".gitignore", "*.pem\n")
        self.space.write("package.json", '{"dependencies": {"local": "file:./local"}}')
        self.clone("yarn", self.space.folder)

        printed = self.space.deploy("""import { has } from "local";
            import { Worker } from "quorate";
            const names = ["words.txt", "key.pem", ".env"];
            await new Worker().task("work", () => names.filter(has)).run();""")
        self.assertIn("left out, because git ignores them: local/key.pem;", printed)
        self.assertEqual(self.space.result("work").json(), ["words.txt"])


class Linking(HostedTest):
    def package(self, name, source, **manifest):
        self.space.write(f"node_modules/{name}/package.json", json.dumps(manifest))
        self.space.write(f"node_modules/{name}/index.js", source)

    def test_modules_keep_their_order_and_their_live_bindings(self):
        counter = """order.push("counter");
            export let count = 0;
            export default function add() { count++; }"""
        self.package("counter", counter, type="module")
        self.package("slow", 'await null; order.push("slow"); export default 7;', type="module")
        self.package("common", 'order.push("common"); exports.name = "common";')
        self.package("lazy", 'order.push("lazy");')
        self.space.write("first.js", 'globalThis.order = ["first"];')
        self.space.write("between.js", 'order.push("between");')

        self.space.deploy("""import "./first.js";
            import add, { count } from "counter";
            import "./between.js";
            import common, { name } from "common";
            import seven from "slow";
            import { Worker } from "quorate";
            await new Worker().task("work", async () => {
                add();
                order.push("handler");
                await import("lazy");
                return [order, count, common.name, name, seven];
            }).run();""")

        order = ["first", "counter", "between", "common", "slow", "handler", "lazy"]
        self.assertEqual(self.space.result("work").json(), [order, 1, "common", "common", 7])

    def test_a_package_finds_its_own_files_and_shows_its_own_lines(self):
        reader = """import { readFileSync } from "node:fs";
            import { createRequire } from "node:module";
            const require = createRequire(import.meta.url);
            export const words = readFileSync(new URL("words.txt", import.meta.url), "utf8");
            export const { version } = require("./package.json");
            export function fail() { throw new RangeError("in the package"); }"""
        self.package("reader", reader, type="module", version="1.2.3")
        self.space.write("node_modules/reader/words.txt", "hoot")

        self.space.deploy("""import { fail, version, words } from "reader";
            import { Worker } from "quorate";
            await new Worker().task("work", () => [words, version])
                .task("fail", () => fail()).run();""")

        self.assertEqual(self.space.result("work").json(), ["hoot", "1.2.3"])
        _, inner, outer, *_ = self.space.failure("fail").splitlines()
        self.assertEqual(inner, "    at fail (node_modules/reader/index.js:6)")
        self.assertTrue(outer.endswith("(worker.ts:4)"), outer)

    def test_an_edit_stores_only_the_source(self):
        source = """import { generateText } from "ai";
            import OpenAI from "openai";
            import { Worker } from "quorate";
            import { runAgent } from "quorate/ai";
            import { z } from "zod";
            const all = [generateText, OpenAI, runAgent, z.string];
            await new Worker().task("work", () => all.map((one) => typeof one)).run();"""

        def manifest_of(text):
            self.space.deploy(text)
            return self.client.get_blob(self.space.deployment()["digest"])

        first = manifest_of(source)
        self.assertEqual(self.space.result("work").json(), ["function"] * 4)
        second = manifest_of(source.replace("z.string", "z.number, z.email"))
        self.assertEqual(self.space.result("work").json(), ["function"] * 5)

        # A manifest names its other layers, and holds the source.
        layer = rb"quorate:(interpreter|packages)([0-9a-f]{64})"
        self.assertEqual(len(re.findall(layer, first)), 2)
        self.assertEqual(re.findall(layer, second), re.findall(layer, first))
        self.assertLess(len(second), 100_000)
