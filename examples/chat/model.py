"""A language model from Hugging Face that answers token by token. This file doesn't use Limpet."""

import asyncio
import functools
import os
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

NAME = os.environ.get("CHAT_MODEL", "HuggingFaceTB/SmolLM2-135M-Instruct")
ANSWER_TOKENS = int(os.environ.get("CHAT_ANSWER_TOKENS", "200"))
PROMPT_TOKENS = 2000

# The model runs in this thread, so that it doesn't block the event loop. Conversations take turns after each token.
thread = ThreadPoolExecutor(max_workers=1)


@functools.cache
def load() -> tuple[Any, Any]:
    """Returns the tokenizer and the model, which all conversations of a worker share."""
    # These imports take seconds, and programs that only call the chat don't need them.
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer

    device, dtype = ("cuda", "auto") if torch.cuda.is_available() else ("cpu", "float32")
    model: Any = AutoModelForCausalLM.from_pretrained(NAME, dtype=dtype)
    return AutoTokenizer.from_pretrained(NAME), model.to(device).requires_grad_(False)


class Session:
    """Keeps the attention cache of one conversation, so that the model reads each token only once."""

    def __init__(self) -> None:
        self.cache: Any = None
        self.tokens: list[int] = []  # the tokens that the cache covers
        self.reused = 0  # how many tokens of the latest prompt were in the cache

    async def answer(self, messages: list[dict[str, str]]) -> AsyncIterator[str]:
        """Yields the pieces of the answer to the last message."""
        run = functools.partial(asyncio.get_running_loop().run_in_executor, thread)
        tokenizer, _ = await run(load)
        unread = await run(self.prepare, messages)
        answer: list[int] = []
        sent = ""
        while len(answer) < ANSWER_TOKENS and (token := await run(self.predict, unread)) != tokenizer.eos_token_id:
            unread = [token]
            answer.append(token)
            text = tokenizer.decode(answer, skip_special_tokens=True)
            if not text.endswith("\N{REPLACEMENT CHARACTER}"):  # A character can span several tokens.
                yield text[len(sent) :]
                sent = text

    def prepare(self, messages: list[dict[str, str]]) -> list[int]:
        """Cuts the cache down to the start of the prompt, and returns the rest of the prompt."""
        tokenizer, _ = load()
        # A long conversation loses ten turns at a time, because each cut makes the cache useless.
        for start in [*range(0, len(messages), 20), -1]:
            prompt = tokenizer.apply_chat_template(messages[start:], add_generation_prompt=True, return_dict=False)
            if len(prompt) <= PROMPT_TOKENS:
                break
        limit = min(len(self.tokens), len(prompt) - 1)
        self.reused = next((n for n in range(limit) if self.tokens[n] != prompt[n]), limit)
        if self.reused < len(self.tokens):
            self.cache.crop(self.reused - len(self.tokens))
            del self.tokens[self.reused :]
        return list(prompt[self.reused :])

    def predict(self, unread: list[int]) -> int:
        """Adds tokens to the cache, and returns the most likely next token."""
        import torch

        _, model = load()
        output = model(torch.tensor([unread], device=model.device), cache=self.cache, logits_to_keep=1)
        self.cache = output.cache
        self.tokens += unread
        return int(output.logits[0, -1].argmax())
