"""Plays a language model for a few requests, so that the example needs no account. Its tool calls are real."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Generator
from dataclasses import dataclass, field

from pydantic_ai import ModelMessage, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel

COLORS = {
    "red": "#c0392b",
    "orange": "#b4530a",
    "green": "#1e7a4c",
    "blue": "#1f5fbf",
    "purple": "#6d3fb3",
    "pink": "#c2327a",
}
HELP = f"""I only follow a script. Ask me for a bakery, for opening hours, or for a color ({", ".join(COLORS)}). \
I also understand "Break", "Repair", "Undo", and "Run" followed by a shell command. \
For a real model, set CODER_MODEL."""
HEADER = """<header>
    <h1>Low Tide Bakery</h1>
    <p>Bread from a slow dough, out of the oven at seven.</p>
  </header>"""
MENU = """<section id="menu">
      <h2>Today</h2>
      <ul>
        <li><b>Sourdough</b> <span>Rye and wheat, two days in the making</span> $7</li>
        <li><b>Cardamom bun</b> <span>With brown butter</span> $4</li>
        <li><b>Plum tart</b> <span>While the plums last</span> $5</li>
      </ul>
    </section>"""
HOURS = """<section id="hours">
      <h2>Opening hours</h2>
      <p>Tuesday to Sunday, from 7 until the shelves are empty.</p>
    </section>"""

BROKEN_CONFIG = "export default { clearScreen: false\n"


@dataclass
class Reply:
    text: str
    tool: str = ""
    arguments: dict[str, str] = field(default_factory=dict)


Script = Generator[Reply, str, None]  # A script yields each reply, and gets the result of its tool.


def read(text: str, path: str) -> Reply:
    return Reply(text, "read_file", {"path": path})


def write(text: str, path: str, content: str) -> Reply:
    return Reply(text, "write_file", {"path": path, "text": content})


def run(text: str, command: str) -> Reply:
    return Reply(text, "run_command", {"command": command})


def commit(message: str) -> Reply:
    return run("", f"git diff --quiet || git commit -qam '{message}'")


def with_section(page: str, section: str) -> str:
    return page if section in page else page.replace("</main>", f"  {section}\n  </main>")


def recolor(text: str, color: str) -> Script:
    styles = yield read(text, "style.css")
    yield write("", "style.css", re.sub(r"--accent: [^;]*", f"--accent: {COLORS[color]}", styles))


def script_for(request: str) -> Script:
    words = re.findall(r"[a-z]+", request.lower())
    if command := re.match(r"\s*run\s+(\S.*)", request, re.IGNORECASE | re.DOTALL):
        output = yield run("", command[1])
        yield Reply(f"The command has printed:\n{output[-1000:].rstrip()}" if output.strip() else "It has run.")
    elif "undo" in words:
        commits = (yield run("", "git log -2 --format=%s")).splitlines()
        if len(commits) == 2:
            yield run("", "git reset --hard HEAD~")
        yield Reply(f'I have taken back "{commits[0]}".' if len(commits) == 2 else "There is nothing to undo.")
    elif "break" in words:
        yield write("I'll leave out a brace.", "vite.config.js", BROKEN_CONFIG)
        yield Reply("The dev server will fail at its next start.")
    elif "repair" in words:
        output = yield Reply("I'll see what the dev server says.", "read_server_output")
        if (
            "vite.config.js" in output
            and (yield read("It can't load its settings.", "vite.config.js")) == BROKEN_CONFIG
        ):
            yield write("A brace is missing.", "vite.config.js", BROKEN_CONFIG.rstrip() + " }\n")
            yield Reply("I have repaired the settings. Reload the preview.")
        else:
            yield Reply("I have found nothing that I can repair.")
    elif "bakery" in words:
        page = yield read("I'll see what the page has so far.", "index.html")
        page = re.sub(r"<header>.*</header>", HEADER, page, flags=re.DOTALL)
        yield write("First, the bakery needs a name and a promise.", "index.html", page)
        yield write("Next comes a short menu, so that visitors get hungry.", "index.html", with_section(page, MENU))
        yield from recolor("Bread needs a warm color, like its crust.", "orange")
        yield commit("Make a page for a bakery")
        yield Reply("The bakery has a name, a menu and a warm color, and I have committed it all.")
    elif "hours" in words:
        page = yield read("I'll look for a good place on the page.", "index.html")
        yield write("Visitors expect the hours at the end.", "index.html", with_section(page, HOURS))
        yield commit("Add opening hours")
        yield Reply("The opening hours are on the page.")
    elif colors := [word for word in words if word in COLORS]:
        yield from recolor("One variable in the styles sets the color.", colors[-1])
        yield commit(f"Make the site {colors[-1]}")
        yield Reply(f"The site is {colors[-1]} now.")
    else:
        yield Reply(HELP)


def next_reply(messages: list[ModelMessage]) -> Reply:
    """Plays the script of the latest request again, with the results that its tools have had so far."""
    parts = [part for message in messages for part in message.parts]
    start, prompt = [(index, part.content) for index, part in enumerate(parts) if isinstance(part, UserPromptPart)][-1]
    script = script_for(prompt if isinstance(prompt, str) else " ".join(p for p in prompt if isinstance(p, str)))
    reply = next(script)
    for part in parts[start:]:
        if isinstance(part, ToolReturnPart):
            if part.outcome != "success":
                return Reply("That step has gone wrong, so I stop here.")
            if str(part.content).startswith("The outcome is unknown"):  # the adapter's report to the model
                return Reply("That command was interrupted. It may have had an effect, so I won't repeat it.")
            reply = script.send(str(part.content))
    return reply


async def stream(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    reply = next_reply(messages)
    await asyncio.sleep(0.5)  # as slow as a real model, which leaves time to kill the worker
    words = re.findall(r"\s*\S+", reply.text)
    for word in words:
        yield word
        await asyncio.sleep(min(0.15, 3 / len(words)))
    if reply.tool:
        yield {0: DeltaToolCall(reply.tool, json.dumps(reply.arguments))}


scripted_model = FunctionModel(stream_function=stream, model_name="scripted")
