"""Folds the key's note into a history: the tools of a call without a commit get their results in their turn."""

import json
from collections.abc import Sequence

from pydantic_ai.messages import ModelMessage, ModelMessagesTypeAdapter, ModelRequest, UserPromptPart

from limpet.pydantic_ai._json import Json
from limpet.pydantic_ai._note import NotedTool, NotedTurn
from limpet.pydantic_ai._page import Answer, answer_of, question_of
from limpet.pydantic_ai._turn import Turn, approval_id, find_open_calls

_INTERRUPTED = "The answer was interrupted."


def fold(noted: Sequence[NotedTurn], length: int, last: Turn | None) -> tuple[int, list[Turn]]:
    """Returns a position, and the turns that replace the history from there on. It ignores outdated entries."""
    start, turns = length, list[Turn]()
    for entry in noted:
        if entry.last_answer_id != (last and last.answer_id) or not any(tool.has_begun for tool in entry.tools):
            continue
        end = start + len(turns)
        if entry.asked_by is None:
            position, last = min(entry.position, end), _begin_turn(entry)
        elif last and last.call == entry.asked_by and _is_waiting_for(last, entry):
            position, last = end - 1, _continue_turn(last, entry)
        else:
            continue
        start = min(start, position)
        turns[position - start :] = [last]
    return start, turns


def _is_waiting_for(turn: Turn, entry: NotedTurn) -> bool:
    waiting = {call.tool_call_id for call in find_open_calls(turn.messages)}
    return bool(waiting) and waiting == {tool.id for tool in entry.tools if not tool.place}


def _begin_turn(entry: NotedTurn) -> Turn:
    turn = Turn(call=entry.run_id, question_id=entry.question_id, answer_id=entry.answer_id)
    turn.add_messages([ModelRequest([UserPromptPart(entry.prompt or "")])])
    if entry.metadata is not None:
        turn.question = question_of(turn) | {"metadata": entry.metadata}
    _add_tools(turn, entry)
    return turn


def _continue_turn(asking: Turn, entry: NotedTurn) -> Turn:
    turn = asking.model_copy(deep=True, update={"call": entry.run_id, "answer": None})
    turn.add_messages(_load(_results([tool for tool in entry.tools if not tool.place])))
    turn.set_output(None)
    # The page's copy has parts that the messages lack, so it takes only the new results from the derived message.
    answer, derived = Answer(answer_of(asking)), Answer(answer_of(turn))
    for tool in entry.tools:
        if not tool.place and (part := answer.find_tool(tool.id)) and (result := derived.find_tool(tool.id)):
            part |= {name: result[name] for name in ("state", "output", "errorText") if name in result}
            if tool.is_approved is not None:
                part["approval"] = {"id": approval_id(asking.call, tool.id), "approved": tool.is_approved}
    _add_tools(turn, entry)
    answer.parts += answer_of(turn)["parts"][len(derived.parts) :]
    turn.answer = answer.message
    return turn


def _add_tools(turn: Turn, entry: NotedTurn) -> None:
    """Adds the tool calls of answers that were never stored, each in an answer of its own, and ends the turn."""
    for tool in entry.tools:
        if tool.place and tool.has_begun:
            call = {"part_kind": "tool-call", "args": tool.args or {}, **_identify(tool)}
            turn.add_messages(_load({"kind": "response", "parts": [call]}, _results([tool])))
    turn.at_most_once_tools = sorted({*turn.at_most_once_tools, *(tool.name for tool in entry.tools if tool.is_once)})
    turn.is_unanswered, turn.error = True, _INTERRUPTED


def _identify(tool: NotedTool) -> Json:
    visibility = {"ui_visibility": tool.ui_visibility} if tool.ui_visibility else {}
    return {"tool_name": tool.name, "tool_call_id": tool.id, **visibility}


def _results(tools: Sequence[NotedTool]) -> Json:
    parts = [
        {"part_kind": "tool-return", "outcome": tool.outcome, "content": tool.content, **_identify(tool)}
        for tool in tools
    ]
    return {"kind": "request", "parts": parts}


def _load(*messages: Json) -> list[ModelMessage]:
    return ModelMessagesTypeAdapter.validate_json(json.dumps(messages))
