from tenacity import retry, stop_after_attempt, wait_exponential

from programs.observe import AsyncValues, Given, attempt

retry_thrice = retry(stop=stop_after_attempt(3), wait=wait_exponential(multiplier=0.01))


async def job(given: Given) -> AsyncValues:
    answers = iter(["one", "two", "3"])

    @retry_thrice
    async def parse_next() -> int:
        return int(next(answers))

    yield await parse_next(), parse_next.statistics["attempt_number"]
    yield attempt(retry_thrice(lambda: int("never")))
