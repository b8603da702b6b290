"""Streams a reply. The `openai` package reads OPENAI_BASE_URL and OPENAI_API_KEY.

Usage: chat.py PROMPT [MAX_TOKENS]
"""

import sys

from openai import OpenAI

if len(sys.argv) not in (2, 3):
    sys.exit(__doc__)
prompt = sys.argv[1]
max_tokens = int(sys.argv[2]) if len(sys.argv) == 3 else 16

stream = OpenAI(max_retries=0).chat.completions.create(
    model="smollm",
    messages=[{"role": "user", "content": prompt}],
    max_tokens=max_tokens,
    temperature=0,
    stream=True,
)
for chunk in stream:
    print(chunk.choices[0].delta.content or "", end="", flush=True)
print(f" [{chunk.model}, {chunk.choices[0].finish_reason}]")
