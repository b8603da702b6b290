"""`quorate agent install-runner`, run outside the checkout."""

import json
import shlex
import subprocess
import sys
import unittest
from contextlib import ExitStack

from cluster import TIMEOUT, WORKERS, Site, request, site
from with_cluster import until


def deployments(site, namespace):
    listed = site.quorate("agent", "deployments", "--namespace", namespace, "--output=json")
    return {it["name"]: it for it in json.loads(listed.stdout)["deployments"]}


class Install(unittest.TestCase):
    def install(self, namespace):
        done = site().quorate("agent", "install-runner", "javascript", "--namespace", namespace)
        undeploy = ["agent", "undeploy", "run-code-javascript", "--namespace", namespace]
        self.addCleanup(site().attempt, *undeploy)
        return done

    def test_a_second_install_changes_nothing(self):
        before = deployments(site(), "default")
        notes = site().quorate("agent", "install-runner").stderr

        self.assertEqual(notes.count("already has this plugin and these settings"), 2, notes)
        for name in ("run-code-python", "run-code-javascript"):
            self.assertEqual(deployments(site(), "default")[name]["digest"], before[name]["digest"])

    def test_one_language_is_installed_without_grants_and_keeps_its_size(self):
        self.install("sized")
        site().quorate("agent", "scale", "run-code-javascript", "1", "--namespace=sized")
        self.install("sized")

        [(name, view)] = deployments(site(), "sized").items()
        self.assertEqual(name, "run-code-javascript")
        spec = view["spec"]
        self.assertEqual((spec["replicas"], spec["grants"], spec["fresh"]), (1, [], True))

    def test_a_missing_runner_names_the_command_and_the_run_goes_on_after_it(self):
        env = site().env | {"QUORATE_NAMESPACE": "late"}
        worker = self.enterContext(
            subprocess.Popen([sys.executable, WORKERS / "worker.py"], env=env)
        )
        self.addCleanup(worker.kill)

        client = self.enterContext(site().client_of("late"))
        task = client.submit("code", {"language": "javascript", "source": "6 * 7"})

        def names_command():
            attempts = site().quorate("task", "why", task, "--namespace=late", "--output=json")
            return "quorate agent install-runner" in attempts.stdout

        until("the error of the missing runner", names_command)
        self.install("late")
        self.assertEqual(client.result(task, timeout=TIMEOUT).json()["value"], 42)

    def test_a_cluster_that_requires_signatures_takes_the_advised_steps(self):
        strict = Site(self.enterContext(ExitStack()), unsigned=False)
        install = ["agent", "install-runner", "javascript"]

        refused = strict.attempt(*install)
        self.assertEqual(refused.returncode, 5, refused.stderr)
        self.assertIn("install-runner --save DIR", refused.stderr)

        strict.quorate(*install, "--save", "runners")
        signed = strict.quorate(
            "plugin", "sign", "runners/run-code-javascript.wasm", "--version=1.0.0"
        )
        [advice] = [line for line in signed.stderr.splitlines() if "plugin trust" in line]
        strict.quorate(*shlex.split(advice.partition("quorate ")[2].replace("NAME", "acme")))
        strict.quorate(*install, "--from", "runners")

        reply = strict.client.call("run-code-javascript", request("6 * 7", []), timeout=TIMEOUT)
        self.assertEqual(reply.json()["value"], 42)

    def test_another_component_is_not_taken_for_a_runner(self):
        folder = site().home / "strange"
        folder.mkdir()
        (folder / "run-code-python.wasm").write_bytes(b"\0asm\x0d\0\x01\0")

        refused = site().attempt("agent", "install-runner", "python", "--from", folder)
        self.assertIn("is not a runner", refused.stderr)
