"""Pydantic AI's real models, for a server with the APIs of fake_providers.py."""

from pydantic_ai.models import Model
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.google import GoogleModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.google import GoogleProvider
from pydantic_ai.providers.openai import OpenAIProvider


def create_model(provider: str, url: str) -> Model:
    if provider == "anthropic":
        return AnthropicModel("claude-sonnet-4-5", provider=AnthropicProvider(base_url=url, api_key="fake"))
    if provider == "gemini":
        return GoogleModel("gemini-3-pro-preview", provider=GoogleProvider(base_url=url, api_key="fake"))
    openai = OpenAIProvider(base_url=url, api_key="fake")
    if provider == "responses":
        return OpenAIResponsesModel("gpt-5", provider=openai)
    return OpenAIChatModel("fake", provider=openai)
