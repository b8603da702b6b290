from slack_sdk import WebClient
from slack_sdk.signature import SignatureVerifier

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    client = WebClient(given.key, base_url=f"{given.url}/slack/")
    yield client.chat_postMessage(channel="general", text="grüß dich").data
    yield attempt(client.chat_postMessage, channel="missing", text="hello")
    yield SignatureVerifier("secret").generate_signature(timestamp="1", body="payload")
