"""Uses pg8000 and redis in each way that a program may."""

import asyncio
import os
import threading
import time
import uuid
from collections import defaultdict
from contextlib import closing
from typing import Any

import pg8000.native
import redis
import redis.asyncio
from settings import CA, HOST, PASSWORD, POSTGRES, REDIS, REDIS_TLS, USER, trusting

from quorate import Job, StepFailed, Worker

INSTANCE = uuid.uuid4().hex
# Seconds for which a slow query runs. The scheduler lets plain steps overlap far sooner.
SLOW = 0.5

worker = Worker(concurrency=32)


def postgres(is_tls: bool, host: str = HOST, ca: str = CA) -> Any:
    context = trusting(ca) if is_tls else False
    options = {"host": host, "port": POSTGRES[1], "database": "postgres", "password": PASSWORD}
    return pg8000.native.Connection(USER, ssl_context=context, **options)


def redis_options(is_tls: bool) -> dict[str, Any]:
    port = (REDIS_TLS if is_tls else REDIS)[1]
    options = {"host": HOST, "port": port, "password": PASSWORD, "decode_responses": True}
    options |= {"socket_timeout": None}
    return options | ({"ssl": True, "ssl_ca_data": CA} if is_tls else {})


caches = {is_tls: redis.Redis(**redis_options(is_tls)) for is_tls in (False, True)}
async_caches = {is_tls: redis.asyncio.Redis(**redis_options(is_tls)) for is_tls in (False, True)}


class Database:
    """One connection for all attempts of an instance, which is opened again after a failure."""

    def __init__(self, is_tls: bool) -> None:
        self._is_tls = is_tls
        self._lock = threading.Lock()
        self._connection: Any = None

    def run(self, sql: str, **parameters: object) -> Any:
        with self._lock:
            self._connection = self._connection or postgres(self._is_tls)
            try:
                return self._connection.run(sql, **parameters)
            except pg8000.native.Error:
                self._connection = None
                raise


databases = {is_tls: Database(is_tls) for is_tls in (False, True)}

at_import = {
    "pg8000": databases[True].run("SELECT 'imported'"),
    "redis": caches[True].echo("imported"),
    "redis.asyncio": asyncio.run(async_caches[True].echo("imported")),
}


@worker.task
def imported(_job: Job) -> object:
    return at_import


# Reading and writing. Most inputs are the arguments of `write_and_read`.


def write_and_read(driver: str, is_tls: bool, key: str, value: str) -> object:
    if driver == "redis":
        caches[is_tls].set(key, value)
        return caches[is_tls].get(key)

    databases[is_tls].run("INSERT INTO notes VALUES (:key, :value)", key=key, value=value)
    return databases[is_tls].run("SELECT value FROM notes WHERE key = :key", key=key)[0][0]


async def write_and_read_async(driver: str, is_tls: bool, key: str, value: str) -> object:
    if driver != "redis.asyncio":
        return write_and_read(driver, is_tls, key, value)

    await async_caches[is_tls].set(key, value)
    return await async_caches[is_tls].get(key)


def function_for(driver: str) -> Any:
    return write_and_read_async if driver == "redis.asyncio" else write_and_read


@worker.task
def plain_handler(job: Job) -> object:
    return [write_and_read(*job.json())]


@worker.task
async def async_handler(job: Job) -> object:
    return [await write_and_read_async(*job.json())]


@worker.task
def plain_handler_with_step(job: Job) -> object:
    return [job.step("query", write_and_read, *job.json())]


@worker.task
async def async_handler_with_step(job: Job) -> object:
    arguments = job.json()
    return [await job.step("query", function_for(arguments[0]), *arguments, retries=1)]


@worker.task
def own_loop(job: Job) -> object:
    async def echo() -> object:
        async with redis.asyncio.Redis(**redis_options(job.json())) as cache:
            return await cache.echo("looped")

    return [asyncio.run(echo())]


@worker.task
async def large_values(job: Job) -> object:
    is_tls = job.json()
    value = os.urandom(1 << 20).hex()
    drivers = ["pg8000", "redis", "redis.asyncio"]
    return [
        await write_and_read_async(one, is_tls, uuid.uuid4().hex, value) == value for one in drivers
    ]


@worker.task
def encryption(job: Job) -> object:
    with closing(postgres(job.json())) as connection:
        [[is_encrypted]] = connection.run(
            "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        )
        return [is_encrypted, connection.auth.mechanism_name]


# Turns that all have to be running before any can end. A message is `[DRIVER, TLS, GROUP, SIZE]`.


def meet_in_postgres(is_tls: bool, group: str, size: int) -> int:
    with closing(postgres(is_tls)) as connection:
        connection.run("INSERT INTO notes VALUES (:group, 'here')", group=group)
        query = "SELECT count(*) FROM notes WHERE key = :group"
        while (count := connection.run(query, group=group)[0][0]) < size:
            time.sleep(0.1)
        return int(count)


def meet_in_redis(is_tls: bool, group: str, size: int) -> int:
    if caches[is_tls].incr(group) == size:
        caches[is_tls].rpush(f"{group}-complete", *[size] * size)
    return int(caches[is_tls].blpop(f"{group}-complete")[1])


async def meet_in_redis_async(is_tls: bool, group: str, size: int) -> int:
    if await async_caches[is_tls].incr(group) == size:
        await async_caches[is_tls].rpush(f"{group}-complete", *[size] * size)
    return int((await async_caches[is_tls].blpop(f"{group}-complete"))[1])


@worker.session
def plain_turn(job: Job, message: Any) -> object:
    driver, *arguments = message
    return job.step("meet", meet_in_redis if driver == "redis" else meet_in_postgres, *arguments)


@worker.session
async def async_turn(job: Job, message: Any) -> object:
    return await job.step("meet", meet_in_redis_async, *message[1:])


# Attempts that share an instance. An input is `[GROUP, SIZE, ...]`.

arrivals: defaultdict[str, list[asyncio.Future[None]]] = defaultdict(list)
single_pool = redis.BlockingConnectionPool(max_connections=1, timeout=None, **redis_options(False))
single_cache = redis.Redis(connection_pool=single_pool)


async def meet(name: str, size: int) -> None:
    """Returns once all attempts of a group are in this instance."""
    group = arrivals[name]
    group.append(asyncio.get_running_loop().create_future())
    if len(group) == size:
        for future in group:
            future.set_result(None)
    await group[-1]


@worker.session
async def sharing_turn(job: Job, message: Any) -> object:
    group, size, *arguments = message
    await meet(group, size)
    return [INSTANCE, await job.step("query", write_and_read, *arguments)]


def with_lock(value: str, seconds: float) -> object:
    query = "SELECT CAST(:value AS text), pg_sleep(:seconds)"
    return databases[True].run(query, value=value, seconds=seconds)[0][0]


def with_pool(value: str, seconds: float) -> object:
    single_cache.blpop("empty", seconds)
    return single_cache.echo(value)


def with_row_lock(value: str, seconds: float) -> object:
    with closing(postgres(False)) as connection:
        connection.run("BEGIN")
        connection.run("SELECT pg_advisory_xact_lock(1)")
        connection.run("SELECT pg_sleep(:seconds)", seconds=seconds)
        connection.run("COMMIT")
    return value


CONTENDERS = {"lock": with_lock, "pool": with_pool, "row": with_row_lock}


@worker.task
async def contending_step(job: Job) -> object:
    group, size, kind = job.json()
    await meet(group, size)
    return [await job.step("query", CONTENDERS[kind], job.id, SLOW)]


@worker.task
async def contending_handler(job: Job) -> object:
    """It blocks its loop while a step of its group runs."""
    group, size, kind = job.json()
    await meet(group, size)
    # The scheduler sees a lock, but otherwise has to learn that handlers block.
    if kind != "lock":
        CONTENDERS[kind](job.id, 0.001)

    await asyncio.sleep(SLOW / 4)
    return [CONTENDERS[kind](job.id, 0.001)]


@worker.task
async def consumer(job: Job) -> object:
    group, size = job.json()
    await meet(group, size)
    return await job.step("pop", caches[True].blpop, group)


@worker.task
async def producer(job: Job) -> object:
    group, size = job.json()
    await meet(group, size)
    await asyncio.sleep(SLOW)
    return await async_caches[True].rpush(group, "pushed")


# Reads that never end by themselves.


@worker.task
async def timed_out_step(job: Job) -> object:
    try:
        await job.step("slow", with_lock, "stale", 3600, timeout=2)
    except StepFailed as failure:
        return [failure.message, await job.step("next", with_lock, "fresh", 0, retries=1)]
    return None


@worker.task
def blocked_handler(job: Job) -> None:
    caches[True].blpop(job.text)


@worker.task
async def blocked_loop(job: Job) -> None:
    caches[True].blpop(job.text)


@worker.task
async def blocked_step(job: Job) -> None:
    await job.step("pop", caches[True].blpop, job.text, interruptible=True)


@worker.task
async def blocked_task(job: Job) -> None:
    await async_caches[True].blpop(job.text)


# Bad input.


@worker.task
def untrusted(job: Job) -> None:
    stranger = os.environ["STRANGER_PEM"]
    if job.text == "pg8000":
        postgres(True, ca=stranger)
    redis.Redis(**redis_options(True) | {"ssl_ca_data": stranger, "retry": None}).ping()


@worker.task
def wrong_name(job: Job) -> None:
    if job.text == "pg8000":
        postgres(True, host="127.0.0.1")
    redis.Redis(**redis_options(True) | {"host": "127.0.0.1", "retry": None}).ping()


@worker.task
def other_port(job: Job) -> None:
    pg8000.native.Connection(USER, host=HOST, port=job.json(), password=PASSWORD)


@worker.task
def leaking_url(_job: Job) -> None:
    url = f"redis://:{PASSWORD}@{HOST}:{os.environ['CLOSED_PORT']}"
    print("connecting to", url)
    try:
        redis.Redis.from_url(url).ping()
    except redis.ConnectionError as error:
        raise RuntimeError(f"cannot reach {url}") from error


worker.run()
