"""New code reads and changes the state that other versions of the code have stored."""

import random
import uuid
from typing import Annotated, Any, Literal

import limpet
import pytest
from pydantic import AfterValidator, AliasChoices, BaseModel, BeforeValidator, Field, create_model, model_validator
from scripted import keys_of


def renamed_by(convert: Any, **config: Any) -> Any:
    class Renamed(BaseModel, **config):
        new: list[int] = []

        @model_validator(mode="before")
        @classmethod
        def rename(cls, data: Any) -> Any:
            return convert(dict(data)) if "old" in data else data

    return Renamed


RENAMED = {
    "pop": renamed_by(lambda data: {"new": data.pop("old")} | data),
    "override": renamed_by(lambda data: data | {"new": data["old"]}),
    "strict": renamed_by(lambda data: {"new": data.pop("old")} | data, extra="forbid"),
    "alias": create_model("A", new=(list[int], Field([], validation_alias=AliasChoices("new", "old")))),
    "old alias first": create_model("A", new=(list[int], Field([], validation_alias=AliasChoices("old", "new")))),
}


@pytest.mark.parametrize("way", RENAMED)
@pytest.mark.parametrize("old", [{"old": [5]}, {"old": []}, {"old": [5], "new": [5]}], ids=str)
async def test_renamed_field_is_removed_at_any_depth(way: str, old: Any) -> None:
    model = RENAMED[way]
    before, same, after = old | {"other": 1}, {"new": old["old"], "other": 1}, {"new": [6], "other": 1}
    async with keys_of(model, before) as keys:
        await keys.do("pass")
        assert keys.stored() == before
        await keys.do("self.state.new = [6]")
        assert keys.stored() == after
    outer = create_model("Outer", items=(list[model], []), named=(dict[str, model], {}))
    names = list(map(str, range(150)))
    async with keys_of(outer, {"items": [before] * 2, "named": dict.fromkeys(names, before), "old": 1}) as keys:
        await keys.do("self.state.items[1].new = [6]")
        assert keys.stored() == {"items": [same, after], "named": dict.fromkeys(names, same), "old": 1}


async def test_random_defaults_do_not_make_a_field_count_as_renamed() -> None:
    dice = random.Random(1)

    class Noisy(RENAMED["pop"]):
        id: uuid.UUID = Field(default_factory=uuid.uuid4)
        coin: int = Field(default_factory=lambda: dice.randrange(2))

    async with keys_of(Noisy, {"old": [1], "a": 1, "b": 2}) as keys:
        await keys.do("self.state.new.clear()")
        assert sorted(keys.stored()) == ["a", "b", "coin", "id", "new"]


async def test_error_names_the_old_field() -> None:
    model = create_model("A", new=(int, Field(0, validation_alias="before")), count=(int, 0))
    async with keys_of(model, {"before": 5}) as keys:
        await keys.do("self.state.count += 1")
        assert "state.before" in await keys.refusal("self.state.new += 1")


@pytest.mark.parametrize("way", [*RENAMED, "raises"])
async def test_unreadable_old_field_is_named(way: str) -> None:
    model = RENAMED.get(way) or renamed_by(lambda data: {"new": data["old"].split()})
    old = {"before": 1, "old": ["many"], "other": 1}
    for kind, stored, name in (model, old, "state.old"), (dict[str, list[model]], {"a": [{}, old]}, "state.a.1.old"):
        async with keys_of(kind, stored) as keys:
            assert name in await keys.refusal("pass")
            with pytest.raises(limpet.StateError, match=name):
                await limpet.read_state(keys.cls, "ann")


async def test_error_shows_where_long_values_differ() -> None:
    async with keys_of(dict[str, Annotated[str, AfterValidator(str.lower)]]) as keys:
        assert "index 500 on as 'end'" in await keys.refusal("self.state['a'] = 'x' * 500 + 'End'")


class Line(BaseModel):
    id: int = 0
    text: str = ""


@pytest.mark.parametrize(
    ("code", "want"),
    [
        ("lines[1].text = 'c'; del lines[0]", [("c", 2)]),
        ("lines.reverse(); lines[0].text, lines[1].text = 'ab'", [("a", 2), ("b", 1)]),
        ("lines[0] = lines[0].model_copy(update={'text': 'c'})", [("c", 1), ("b", 2)]),
        ("lines[1] = Line(text='c')", [("a", 1), ("c", None)]),
    ],
)
async def test_unknown_members_follow_their_item(code: str, want: Any) -> None:
    stored = {"lines": [{"id": 7, "text": "a", "new": 1}, {"text": "b", "new": 2}]}
    async with keys_of(dict[str, list[Line]], stored) as keys:
        await keys.do(f"lines = self.state['lines']; {code}", Line=Line)
        assert [(line["text"], line.get("new")) for line in keys.stored()["lines"]] == want


class Text(BaseModel, extra="forbid"):
    kind: Literal["text"] = "text"
    text: str = ""


class Image(BaseModel, extra="forbid"):
    kind: Literal["image"] = "image"
    url: str = ""


@pytest.mark.parametrize("part", [Text, Image | Text, Annotated[Image | Text, Field(discriminator="kind")]], ids=str)
async def test_strict_type_reads_and_keeps_removed_fields(part: Any) -> None:
    class Strict(BaseModel, extra="forbid"):
        parts: list[part] = []

    async with keys_of(Strict, {"gone": 1, "parts": [{"kind": "text", "text": "a", "gone": 2}]}) as keys:
        await keys.do("self.state.parts[0].text += 'b'")
        assert keys.stored() == {"gone": 1, "parts": [{"kind": "text", "text": "ab", "gone": 2}]}


@pytest.mark.parametrize(
    ("kind", "stored", "name"),
    [
        (int, "00501", "state.a"),
        (int, "+49", "state.a"),
        (int, True, "state.a"),
        (float, "NaN", "state.a"),
        (list[int], ["7", "08"], "state.a.1"),
        (set[int], ["02"], "state.a.0"),
        (Line, {"id": "00501"}, "state.a.id"),
        (dict[int, int], {"00501": 1}, "state.a.00501"),
    ],
)
async def test_stored_value_that_is_no_exact_number_fails_the_calls_and_stays(
    kind: Any, stored: Any, name: str
) -> None:
    async with keys_of(dict[str, kind], {"a": stored}) as keys:
        reason = await keys.refusal("self.state.clear()")
        assert name in reason and "BeforeValidator(" in reason
        with pytest.raises(limpet.StateError, match=name):
            await limpet.read_state(keys.cls, "ann")
        assert keys.stored() == {"a": stored}


async def test_text_is_read_as_a_number_if_it_loses_nothing_or_a_validator_converts_it() -> None:
    number = Annotated[int, BeforeValidator(int)]
    model = create_model("State", exact=(int, 0), zip=(number, 0), counts=(dict[number, int], {}))
    async with keys_of(model, {"exact": "501", "zip": "00501", "counts": {"01": 1, "02": 1}}) as keys:
        await keys.do("s = self.state; s.exact += 1; s.zip += 1; s.counts[1] += 1; del s.counts[2]")
        assert keys.stored() == {"exact": 502, "zip": 502, "counts": {"1": 2}}


async def test_unreadable_key_can_be_deleted_but_not_by_itself() -> None:
    async with keys_of(Line, {"id": "many"}) as keys:
        await keys.refusal("pass")
        assert await keys.run(lambda _: limpet.delete_key(keys.cls, "ann"), "bob") is True
        assert await limpet.delete_key(keys.cls, "ann") is False
        await keys.do("self.state.id += 1; self.timer('t', after='1h').run(0)")
        with pytest.raises(limpet.CallError, match="destroy"):
            await keys.run(lambda _: limpet.delete_key(keys.cls, "ann"))
        assert await limpet.to_thread(limpet.blocking.delete_key, keys.cls, "ann") is True
        assert (await keys.run(lambda self: self.state.id), keys.cluster.timers(keys.cls, "ann")) == (0, {})


async def test_warning_before_the_limit_of_fields(caplog: pytest.LogCaptureFixture) -> None:
    async with keys_of(dict[str, int]) as keys:
        for count in 799, 800, 801:
            await keys.do(f"self.state.update(dict.fromkeys(map(str, range({count})), 1))")
    assert ["800 top-level fields" in line for line in caplog.messages] == [True]


@pytest.mark.parametrize("kinds", ["ab", "ba"])
async def test_member_stays_in_items_whose_kind_does_not_read_it(kinds: str) -> None:
    class Event(renamed_by(lambda data: data | {"new": data["old"]} if data.get("kind") == "a" else data)):
        kind: str = ""

    state_type = create_model("State", events=(list[Event], []), parts=(list[Image | Text], []), count=(int, 0))
    parts = [{"kind": "text", "text": "a", "url": "unknown"}]
    async with keys_of(state_type, {"events": [{"kind": kind, "old": [1]} for kind in kinds], "parts": parts}) as keys:
        await keys.do("self.state.count += 1")
        want = {"a": {"new": [1]}, "b": {"new": [], "old": [1]}}
        assert keys.stored()["events"] == [{"kind": kind} | want[kind] for kind in kinds]
        assert keys.stored()["parts"] == parts


@pytest.mark.parametrize("item", [{"text": 1}, {"text": 1, "gone": 1}], ids=str)
async def test_many_unreadable_items_are_refused(item: Any) -> None:
    async with keys_of(dict[str, list[Text]], {"parts": [item] * 3000}) as keys:
        assert "state.parts.0" in await keys.refusal("pass")
    async with keys_of(dict[str, dict[int, Text]], {"parts": dict.fromkeys(map(str, range(3000)), item)}) as keys:
        assert "state.parts.0" in await keys.refusal("pass")


async def test_error_of_a_full_key_names_a_removed_field_and_its_advice_frees_the_room() -> None:
    full = {"text": "", "old": {"notes": ["x" * (2**20 - 100)]}}
    without = create_model("Without", text=(str, ""))
    declared = create_model("Declared", __base__=without, old=(dict[str, list[str]], {}))
    async with keys_of(without, full) as keys:
        with pytest.raises(limpet.CallError, match=r"doesn't declare state\.old,"):
            await keys.do("self.state.text = 'y' * 200")
    async with keys_of(declared, full) as keys:
        await keys.do("self.state.old = {}")
        assert keys.stored() == {"text": "", "old": {}}
