"""Runs queries one after another. The input is `[TLS, COUNT]`."""

import os
import ssl
from functools import cache
from typing import Any

import pg8000.native
import redis
import redis.asyncio

from quorate import Job, Worker

HOST = os.environ["DB_HOST"]
PASSWORD = os.environ["DB_PASSWORD"]
CA = os.environ["CA_PEM"]

worker = Worker(concurrency=1)


@cache
def postgres(is_tls: bool) -> Any:
    context = is_tls and ssl.create_default_context(cadata=CA)
    options = {"host": HOST, "port": int(os.environ["POSTGRES_PORT"]), "database": "postgres"}
    user = os.environ["DB_USER"]
    return pg8000.native.Connection(user, password=PASSWORD, ssl_context=context, **options)


@cache
def redis_client(module: Any, is_tls: bool) -> Any:
    port = int(os.environ["REDIS_TLS_PORT" if is_tls else "REDIS_PORT"])
    return module.Redis(host=HOST, port=port, password=PASSWORD, ssl=is_tls, ssl_ca_data=CA)


@worker.task("pg8000")
def with_pg8000(job: Job) -> None:
    is_tls, count = job.json()
    connection = postgres(is_tls)
    for number in range(count):
        assert connection.run("SELECT CAST(:number AS integer)", number=number) == [[number]]


@worker.task("redis")
def with_redis(job: Job) -> None:
    is_tls, count = job.json()
    client = redis_client(redis, is_tls)
    for _query in range(count):
        assert client.get("key") == b"value"


@worker.task("redis.asyncio")
async def with_redis_asyncio(job: Job) -> None:
    is_tls, count = job.json()
    client = redis_client(redis.asyncio, is_tls)
    for _query in range(count):
        assert await client.get("key") == b"value"


worker.run()
