"""Deploys packages from PyPI, and runs them on a real node."""

import json
import shutil
import tempfile
from pathlib import Path

from deployed import HERE, TIMEOUT, NodeTest, Replies
from scripts import write

# Those with native modules are the ones that tests/sandbox deploys, so both share an interpreter.
REQUIREMENTS = """
aiohttp==3.14.5
anthropic==2.25.0
boto3==1.45.16
faker==40.92.0
jsonschema==4.26.0
markdown==3.11.5
numpy==2.6.0
pydantic-ai-slim[openai]==2.85.0
python-dateutil==2.9.0.post0
uuid-utils==1.3.0
xxhash==4.1.0
./keyed
"""

WORKER = """
import importlib, os
import keyed
from quorate import Worker

worker = Worker(concurrency=4)

@worker.task
async def evaluate(job):
    try:
        value = eval(job.text, {"load": load, "os": os, "keyed": keyed})
        return repr(await value if hasattr(value, "__await__") else value)
    except Exception as error:
        return f"{type(error).__name__}: {error}"

load = importlib.import_module

@worker.task
async def plugin(job):
    return importlib.import_module(f"plugins.{job.text}").NAME

@worker.task
async def fetch(job):
    import aiohttp
    async with aiohttp.ClientSession() as session, session.get(job.text) as response:
        return await response.text()

worker.run()
"""

FILES = {
    "requirements.txt": REQUIREMENTS,
    "libraries.py": WORKER,
    "plugins/owl.py": "NAME = 'Owl'",
    "keyed/pyproject.toml": "[project]\nname = 'keyed'\nversion = '1'",
    "keyed/keyed.py": "import os\nKEY = os.environ.get('SHOP_KEY')",
}


class Model(Replies):
    """Asks for a refund of order 17, and then streams the tool's result."""

    def do_POST(self):
        last = json.loads(self.rfile.read(int(self.headers["content-length"])))["messages"][-1]
        if last["role"] == "tool":
            deltas = [{"content": f"{word} "} for word in last["content"].split()]
        else:
            function = {"name": "refund", "arguments": '{"order": 17}'}
            call = {"index": 0, "id": "call-1", "type": "function", "function": function}
            deltas = [{"role": "assistant", "tool_calls": [call]}]

        reason = "stop" if last["role"] == "tool" else "tool_calls"
        choices = [{"index": 0, "delta": delta} for delta in deltas]
        choices.append({"index": 0, "delta": {}, "finish_reason": reason})
        head = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "m"}
        events = [*(json.dumps(head | {"choices": [one]}) for one in choices), "[DONE]"]

        self.server.arrive("model")
        self.reply("".join(f"data: {one}\n\n" for one in events).encode(), "text/event-stream")


class Libraries(NodeTest):
    replies = Model

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        write(cls.folder, FILES)
        cls.quorate("secret", "set", "SHOP_KEY", "sesame-1234")
        cls.deploy(cls.folder / "libraries.py", "--secret=SHOP_KEY", "--env=TZ=Europe/Berlin")

    def assert_values(self, expected):
        for expression, value in expected.items():
            with self.subTest(expression):
                self.assertEqual(self.result("evaluate", expression).text, value)

    def test_a_package_reads_its_secret_as_it_is_imported(self):
        self.assert_values({"keyed.KEY[::-1]": "'4321-emases'"})

    def test_the_library_finds_opentelemetry_among_the_packages(self):
        context = "load('opentelemetry.trace').get_current_span().get_span_context()"
        self.assert_values({f"{context}.is_valid": "True"})

    def test_packages_have_their_files(self):
        tokyo = (
            "load('datetime').datetime(2027, 1, 4, tzinfo=load('dateutil.tz').gettz('Asia/Tokyo'))"
        )
        s3 = "load('boto3').client('s3', region_name='eu-west-1', aws_access_key_id='a', aws_secret_access_key='b')"
        markdown = "load('markdown').markdown('A[^1]\\n\\n[^1]: B', extensions=['footnotes'])"
        self.assert_values(
            {
                f"{tokyo}.isoformat()": "'2027-01-04T00:00:00+09:00'",
                f"{s3}.meta.endpoint_url": "'https://s3.eu-west-1.amazonaws.com'",
                "load('importlib.metadata').version('markdown')": "'3.11.5'",
                f"'class=\"footnote-ref\"' in {markdown}": "True",
                "load('faker').Faker('de_DE').current_country_code()": "'DE'",
            }
        )

    def test_a_handler_imports_a_module_of_a_namespace_by_name(self):
        self.assertEqual(self.result("plugin", "owl").text, "Owl")

    def test_local_time_follows_tz(self):
        # 23:30 UTC on 4 January 2027.
        moment = "load('datetime').datetime.fromtimestamp(1799105400)"
        self.assert_values(
            {
                f"{moment}.astimezone().strftime('%-d.%-m. %k:%M %Z')": "'5.1.  0:30 CET'",
                f"{moment}.timestamp()": "1799105400.0",
                "load('time').tzname": "('CET', 'CEST')",
                "str(load('numpy').datetime_as_string(load('numpy').datetime64(1799105400, 's'), timezone='local'))": "'2027-01-05T00:30:00+0100'",
            }
        )

    def test_native_packages_work(self):
        past = "load('pydantic').TypeAdapter(load('pydantic').PastDate)"
        self.assert_values(
            {
                "load('numpy').linalg.solve([[2, 0], [0, 4]], [1, 1]).tolist()": "[0.5, 0.25]",
                "load('numpy').linalg.inv([[1, 2], [2, 4]])": "LinAlgError: Singular matrix",
                "load('numpy').random.default_rng(1).random()": "0.5118216247002567",
                "load('jsonschema').Draft202012Validator({'minimum': 2}).is_valid(1)": "False",
                f"{past}.validate_python('2020-01-02')": "datetime.date(2020, 1, 2)",
                "load('httpx2').create_ssl_context().check_hostname": "True",
                "load('anthropic').types.TextBlock(type='text', text='a').text": "'a'",
                # This method leaves out a parameter.
                "load('xxhash').xxh64(b'a').hexdigest()": "'d24ec4f1a98c6e5b'",
            }
        )

    def test_what_cannot_work_is_refused_by_name(self):
        for expression, pattern in {
            "load('tiktoken')": "sandbox lacks the package `tiktoken .*no wheel",
            "load('numpy').seterr(all='raise')": "floating-point errors in the sandbox",
            "load('socket').create_server(('', 0))": "the sandbox cannot listen",
            "load('socket').create_connection(('localhost', 9))": "--tcp localhost:9",
            "os.fork()": "'fork'; the sandbox has no processes",
            "load('subprocess').run(['true'])": "the sandbox has no processes",
            "load('lzma')": "the sandbox's Python has no module `lzma`",
        }.items():
            with self.subTest(expression):
                self.assertRegex(self.result("evaluate", expression).text, pattern)

    def test_aiohttp_reaches_only_the_allowed_host(self):
        self.assertEqual(self.result("fetch", f"http://{self.server.host}/aiohttp/1").text, "1")

        denied = self.start("fetch", f"http://localhost:{self.server.server_port}/aiohttp/1")
        error = self.client.wait(denied, timeout=TIMEOUT).error
        self.assertRegex(error, "ClientConnectorError.*the sandbox denied the request")

    def test_the_chat_example_runs_unchanged(self):
        shutil.copy(HERE.parents[1] / "docs/examples/chat/support.py", self.folder)
        variables = [f"OPENAI_BASE_URL=http://{self.server.host}/v1", "MODEL=m", "OPENAI_API_KEY=k"]
        self.deploy(self.folder / "support.py", *(f"--env={one}" for one in variables))

        session = self.client.session("chat", "ada")
        session.send("Refund order 17.")
        tokens = []
        for event in session.events():
            if event.kind == "end":
                self.assertEqual(event.state, "completed")
                break

            data = event.json() if event.kind == "data" else {}
            if data.get("type") == "approval":
                session.signal(data["signal"], True)
            elif data.get("type") == "text":
                tokens.append(data["text"])

        self.assertEqual(tokens, ["The ", "order ", "is ", "refunded. "])
        self.assertEqual(self.server.await_arrivals("model", 2), 2)
