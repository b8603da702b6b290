import json

from fastapi import FastAPI
from pydantic import BaseModel

from programs.observe import AsyncValues, Given

app = FastAPI()


class Order(BaseModel):
    amount: int


@app.post("/orders/{number}")
def create(number: int, order: Order) -> dict[str, int]:
    return {"number": number, "amount": order.amount}


async def _post(path: str, body: object) -> list[object]:
    sent = []

    async def receive() -> dict[str, object]:
        return {"type": "http.request", "body": json.dumps(body).encode()}

    async def send(message: dict[str, object]) -> None:
        sent.append(message)

    headers = [(b"content-type", b"application/json")]
    scope = {
        "type": "http",
        "method": "POST",
        "path": path,
        "query_string": b"",
        "headers": headers,
    }
    await app(scope, receive, send)
    return sent


async def job(given: Given) -> AsyncValues:
    yield await _post("/orders/7", {"amount": "12"})
    yield await _post("/orders/seven", {})
    yield app.openapi()["paths"]
