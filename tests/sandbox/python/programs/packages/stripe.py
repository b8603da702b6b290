import hmac
import time

import stripe

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    client = stripe.StripeClient(given.key, base_addresses={"api": given.url})
    payment = client.v1.payment_intents.create({"amount": 500, "currency": "eur"})
    yield payment.id, payment.amount, payment.metadata["currency"]
    yield attempt(client.v1.payment_intents.create, {"amount": 5000, "currency": "eur"})

    payload = '{"id": "evt_1", "object": "event"}'
    now = int(time.time())
    signature = hmac.new(b"secret", f"{now}.{payload}".encode(), "sha256").hexdigest()
    yield stripe.Webhook.construct_event(payload, f"t={now},v1={signature}", "secret").id
    yield attempt(stripe.Webhook.construct_event, payload, f"t={now},v1=00", "secret")
