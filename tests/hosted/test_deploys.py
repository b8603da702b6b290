"""Deploys of good, broken and changing source."""

import subprocess
from contextlib import suppress

from with_cluster import until

from hosting import QUORATE, TIMEOUT, HostedTest, site
from quorate import QuorateError


def worker(handler, imports="", options=""):
    """Returns a worker with the capability `work`. The imports are on its first line."""
    return f"""{imports}
import {{ Worker }} from "quorate";
await new Worker({{ {options} }}).task("work", {handler}).run();
"""


class Deploys(HostedTest):
    def reply(self):
        return self.client.call("work", "", timeout=TIMEOUT).text

    def test_only_source_with_a_client_reaches_the_api(self):
        url = f"`${{process.env.QUORATE_URL}}/v1/kv?namespace={self.space.name}`"
        read = f"async () => (await fetch({url})).status"
        self.space.deploy(worker(read))
        self.assertEqual(self.reply(), "403")

        self.space.deploy(
            worker(read, 'import { Client } from "quorate"; globalThis.kept = Client;')
        )
        self.assertEqual(self.reply(), "200")

    def test_bad_source_leaves_the_deployment_unchanged(self):
        self.space.deploy(worker('() => "good"'))
        before = self.space.deployment()

        self.space.write("broken.ts", "// A comment.\nexport const = 1;\n")
        self.space.write("throwing.ts", '\n\nthrow new RangeError("at the top");\n')
        self.space.write(".secrets.json", "{}")
        for package, source in [
            ("fast-hash", 'module.exports = require("./build/Release/hash.node");'),
            ("settings", 'module.exports = require("fs").readFileSync("settings.json");'),
        ]:
            self.space.write(f"node_modules/{package}/package.json", f'{{"name": "{package}"}}')
            self.space.write(f"node_modules/{package}/index.js", source)

        for imports, *fragments in [
            ('import "./broken.js";', "broken.ts:2:"),
            ('import "./throwing.js";', "RangeError: at the top", "throwing.ts:3"),
            ('import "fast-hash";', "the package fast-hash is native code", "external worker"),
            ('import "settings";', "the sandbox's node:fs", "node_modules/settings/index.js:1"),
            ('import "node:fs";', "worker.ts:1:", "the sandbox lacks node:fs", "external worker"),
            ('import { secureHeapUsed as a } from "crypto"; a();', "worker.ts:1:", "lacks secure"),
            ('import { nope } from "zod"; nope();', "worker.ts:1:", "zod does not export nope"),
            ('import "quorate/testing";', "the sandbox lacks quorate/testing"),
            ('import "absent";', "worker.ts:1:", "cannot find absent", "npm install"),
            ('import "./.secrets.json";', "hidden files are never uploaded"),
            ('import { Client } from "quorate"; await new Client().get("key");', "into a handler"),
            ("await new Promise(() => {});", "does not run a worker"),
        ]:
            with self.subTest(imports):
                file = self.space.write("worker.ts", worker('() => "bad"', imports))
                refused = self.space.attempt("agent", "deploy", file)
                self.assertEqual(refused.returncode, 7, refused.stderr)
                for fragment in fragments:
                    self.assertIn(fragment, refused.stderr)

        self.assertEqual(self.space.deployment()["spec"], before["spec"])
        self.assertEqual(self.reply(), "good")

    def test_javascript_entries(self):
        commonjs = """const { Worker } = require("quorate");
            if (require.main === module) new Worker().task("work", () => "commonjs").run();"""
        self.space.write("package.json", "{}")
        self.space.deploy(commonjs, name="worker.js")
        self.assertEqual(self.reply(), "commonjs")

        guard = "if (fileURLToPath(import.meta.url) === process.argv[1]) await"
        module = worker('() => "module"', 'import { fileURLToPath } from "node:url";')
        self.space.deploy(module.replace("await", guard), name="worker.mjs")
        self.assertEqual(self.reply(), "module")

    def test_options_without_an_effect_get_a_warning(self):
        options = 'url: "http://127.0.0.1:1", version: "1", concurrency: 2'
        warnings = self.space.deploy(worker('() => "here"', options=options))

        self.assertIn("`url` has no effect", warnings)
        self.assertIn("`version` has no effect", warnings)
        self.assertNotIn("`concurrency`", warnings)
        self.assertEqual(self.reply(), "here")

    def test_a_paused_run_moves_to_the_repaired_code(self):
        handler = """async (job) => {
            const first = await job.step("first", () => "VERSION");
            try {
                await job.step("second", () => JSON.parse("{"));
            } catch (error) {
                await job.step("report", () => null);
                RECOVERY;
            }
            return [first, "VERSION"];
        }"""
        source = worker(handler)
        # A recorded failure that leaves the handler pauses the run at once.
        self.space.deploy(source.replace("VERSION", "broken").replace("RECOVERY", "throw error"))
        id = self.client.submit("work", "")
        until("the pause", lambda: "paused" in self.space.task(id).get("run", {}))

        self.space.deploy(source.replace("VERSION", "repaired").replace("RECOVERY", ""))
        self.assertEqual(self.client.result(id, timeout=TIMEOUT).json(), ["broken", "repaired"])

    def test_an_endless_loop_harms_only_its_own_attempt(self):
        handler = """async (job) => {
            if (job.text !== "loop") return "answered";
            await job.step("begin", () => null);
            for (;;);
        }"""
        self.space.deploy(worker(handler, options="concurrency: 2"))
        looping = self.client.submit("work", "loop", attempts=1)
        until("the loop", lambda: self.client.journal(looping))
        self.assertEqual(self.space.result("work").text, "answered")
        self.assertEqual(self.space.task(looping)["state"], "leased")

        # With both slots in a loop, the next task shows that the node has ended one of them.
        timed = self.client.submit("work", "loop", attempts=1, run_timeout=2)
        self.assertEqual(self.client.wait(timed, timeout=TIMEOUT).state, "dead-letter")
        self.assertEqual(self.space.result("work").text, "answered")
        self.client.cancel(looping, grace=0)

    def test_only_imported_files_are_in_the_component(self):
        self.space.write(".env", "API_KEY=not-for-the-cluster\n")
        self.space.write("notes.ts", 'export default "not-for-the-cluster";\n')
        self.space.write("greeting.ts", 'export default "for-the-cluster-only";\n')
        imports = 'import "dotenv/config"; import greeting from "./greeting.js";'
        built = self.space.quorate(
            "plugin", "build", self.space.write("worker.ts", worker("() => greeting", imports))
        )
        self.assertIn("dotenv has no effect", built.stderr)

        (file,) = site().project.rglob("worker.wasm")
        self.assertTrue(b"for-the-cluster-only" in file.read_bytes())
        self.assertFalse(b"not-for-the-cluster" in file.read_bytes())

    def test_ignored_files_are_refused_until_they_are_listed(self):
        self.space.write(".gitignore", "service-account.json\ngenerated/\n")
        self.space.write("service-account.json", '{"key": "private"}')
        self.space.write("generated/greeting.ts", 'export default "hello";\n')
        greeting = 'import greeting from "./generated/greeting.js";'
        key = 'import account from "./service-account.json";'
        file = self.space.write("worker.ts", worker("() => greeting + account.key", greeting + key))

        refused = self.space.attempt("agent", "deploy", file)
        self.assertEqual(refused.returncode, 7, refused.stderr)
        named = "imports generated/greeting.ts, service-account.json, which git ignores"
        self.assertIn(named, refused.stderr)

        self.space.write(".quorateinclude", "generated/\n")
        refused = self.space.attempt("agent", "deploy", file)
        self.assertIn("imports service-account.json, which git ignores", refused.stderr)

        self.space.deploy(worker("() => greeting", greeting))
        self.assertEqual(self.reply(), "hello")

    def test_watch_deploys_at_each_save(self):
        self.space.write("greeting.ts", 'export default "first";\n')
        source = worker("() => greeting", 'import greeting from "./greeting.js";')
        line = [QUORATE, "agent", "deploy", self.space.write("worker.ts", source), "--watch"]
        log = self.space.folder.with_suffix(".log")
        with log.open("w") as output:
            watch = subprocess.Popen(line, env=self.space.env, stdout=output, stderr=output)
        self.enterContext(watch)
        self.addCleanup(watch.terminate)

        def serves(text):
            with suppress(QuorateError):
                return self.reply() == text
            return False

        until("the first version", lambda: serves("first"))

        self.space.write("greeting.ts", "export default ;\n")
        until("the syntax error", lambda: "greeting.ts:1:" in log.read_text())
        self.assertEqual(self.reply(), "first")

        self.space.write("greeting.ts", 'export default "second";\n')
        until("the second version", lambda: serves("second"))
