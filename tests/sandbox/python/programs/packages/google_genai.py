from google import genai

from programs.observe import Given, Values


def job(given: Given) -> Values:
    client = genai.Client(api_key=given.key, http_options={"base_url": f"{given.url}/gemini"})
    request = {"model": "mock", "contents": "grüß dich"}
    yield client.models.generate_content(**request).text
    yield [it.text for it in client.models.generate_content_stream(**request)]
