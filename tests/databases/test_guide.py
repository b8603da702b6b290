"""Deploys the programs of docs/guides/databases.md."""

import re
import uuid
from pathlib import Path

from database_servers import HOST, PASSWORD
from deployed import TIMEOUT, DatabaseTest, site

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/databases.md"
FOLDERS = {"py": "python", "ts": "typescript"}


class Guide(DatabaseTest):
    def deploy_example(self, name, **variables):
        [source] = re.findall(rf'title="{name}"\n(.*?)```', GUIDE.read_text(), re.DOTALL)
        # The folder has the drivers among its dependencies.
        path = f"{FOLDERS[name[-2:]]}/guide_{name}"
        (site().project / path).write_text(source)
        self.deploy(program=path, **variables)

    def text(self, capability, input):
        return self.client.run(capability, input, attempts=1, timeout=TIMEOUT).text

    def check_orders(self, name):
        postgres = self.databases.postgres
        postgres.query("CREATE TABLE IF NOT EXISTS orders AS SELECT 17 AS id, 'shipped' AS status")
        ca = self.databases.certificates.read("ca.pem")
        self.deploy_example(name, DB_PORT=str(postgres.port), DB_NAME="postgres", DB_CA=ca)

        self.assertEqual(self.text("status", "17"), "shipped")
        postgres.restart()
        self.assertEqual(self.text("status", "18"), "unknown")

    def check_visits(self, name):
        redis = self.databases.redis
        ca = self.databases.certificates.read("ca.pem")
        address = {"REDIS_HOST": HOST, "REDIS_PORT": str(redis.tls_port)}
        self.deploy_example(name, **address, REDIS_PASSWORD=PASSWORD, REDIS_CA=ca)

        page = uuid.uuid4().hex
        self.assertEqual(self.text("visit", page), "1 visits")
        redis.restart()
        self.assertEqual(self.text("visit", page), "2 visits")

    def test_postgresql_in_python(self):
        self.check_orders("orders.py")

    def test_postgresql_in_typescript(self):
        self.check_orders("orders.ts")

    def test_redis_in_python(self):
        self.check_visits("visits.py")

    def test_redis_in_typescript(self):
        self.check_visits("visits.ts")
