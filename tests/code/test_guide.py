"""Runs the programs of docs/guides/model-code.md."""

import json
import re
import subprocess
import sys
import unittest
from pathlib import Path

from cluster import TIMEOUT, WORKERS, site

GUIDE = (Path(__file__).resolve().parents[2] / "docs/guides/model-code.md").read_text()

# The model first forgets an `await`.
REPLIES = {
    "assistant.py": [
        "Here:\n```python\nrows = orders('open')\nreturn len(rows)\n```",
        "return sum(row['cents'] for row in await orders('open'))",
    ],
    "assistant.ts": [
        "Here:\n```js\nconst rows = orders('open');\nreturn rows.length;\n```",
        "return (await orders('open')).reduce((sum, row) => sum + row.cents, 0);",
    ],
}
REQUIREMENTS = {"requirements.txt": "openai==3.77.0\n"}
PACKAGE = {"package.json": json.dumps({"type": "module", "dependencies": {"openai": "6.49.0"}})}


def save(name, other_files=None):
    folder = WORKERS.with_name(f"guide-{name}")
    folder.mkdir(exist_ok=True)

    [source] = re.findall(rf'title="{name}"\n(.*?)```', GUIDE, re.DOTALL)
    for file, text in {name: source, **(other_files or {})}.items():
        (folder / file).write_text(text)
    return folder / name


class Guide(unittest.TestCase):
    def deploy(self, file, *flags):
        site().quorate("agent", "deploy", file, *flags)
        self.addCleanup(site().quorate, "agent", "undeploy", file.stem)

    def check_shop(self, name):
        self.deploy(save(name))

        commands = re.findall(r"--wait --input '(.*)' +# prints (.*)", GUIDE)
        self.assertEqual(len(commands), 2)
        for source, printed in commands:
            self.assertEqual(site().client.run("shop", source, timeout=TIMEOUT).text, printed)

        approver = [sys.executable, save("approver.py")]
        output = subprocess.check_output(approver, env=site().env, text=True, timeout=TIMEOUT)
        self.assertEqual(output, "refunded 800 of order 17\n")

    def check_assistant(self, name, dependencies):
        shop = site().shop
        shop.replies[:] = REPLIES[name]
        variables = [f"OPENAI_BASE_URL=http://{shop.host}/v1", "OPENAI_API_KEY=none", "MODEL=mock"]
        flags = [f"--http={shop.host}", *(f"--env={variable}" for variable in variables)]
        self.deploy(save(name, dependencies), *flags)

        result = site().client.run("ask", "What is open?", attempts=1, timeout=TIMEOUT)

        self.assertEqual(result.json(), {"answer": 3800})
        self.assertRegex(shop.prompts[-1], r"Error on line \d: .*`await`")

    def test_the_shop_in_python(self):
        self.check_shop("shop.py")

    def test_the_shop_in_typescript(self):
        self.check_shop("shop.ts")

    def test_the_assistant_in_python(self):
        self.check_assistant("assistant.py", REQUIREMENTS)

    def test_the_assistant_in_typescript(self):
        self.check_assistant("assistant.ts", PACKAGE)
