"""Prints a model's answer as it arrives: "ask.py MODEL QUESTION". OPENAI_BASE_URL and OPENAI_API_KEY must be set."""

import sys

import openai

if len(sys.argv) != 3:
    sys.exit(__doc__)

stream = openai.OpenAI().chat.completions.create(
    model=sys.argv[1], messages=[{"role": "user", "content": sys.argv[2]}], max_tokens=200, stream=True
)
for chunk in stream:
    print(chunk.choices[0].delta.content or "", end="", flush=True)
print()
