"""Tests the oracle with wrong journals, and the generator with its own rules."""

import unittest

from generator import generate, is_legal
from oracle import Entry, allowed_results, judge
from program import FOREVER, Node, Program

SLEEP = Node("sleep", 1, seconds=2)
CHILD = Node("child", 2)
MEMO = Node("memo", 3)
MESSAGES = Node("messages", 4, looks_back=True, delays=[0, 1, 2])
UNSENT = Node("event", 5)
EITHER = Node("either", 6, seconds=1, delays=[1])
RACE = Node("race", 7, parts=[SLEEP, CHILD, UNSENT], then=[Node("work", 8, millis=[0]), Node("missing", 9), Node("throw", 10)])
ROOT = Node("sequence", 11, parts=[MEMO, MESSAGES, EITHER, RACE])


def took(node: Node, attempt: int, value: str, detail: str = "", seconds: float = 5) -> list[Entry]:
    return [Entry("begin", node.id, attempt), Entry("end", node.id, attempt, value, detail, seconds)]


def ran(run: str) -> list[Entry]:
    return [Entry("child", CHILD.id, 0, "2", run)]


def won(attempt: int, winner: int) -> list[Entry]:
    return [Entry("won", RACE.id, attempt, str(winner))]


def remembered(attempt: int, time: str) -> list[Entry]:
    return took(MEMO, attempt, "time", time) + took(SLEEP, attempt, "slept")


class OracleTest(unittest.TestCase):
    def test_allowed_results(self) -> None:
        self.assertEqual(allowed_results(RACE), {"<0 slept worked>", "<1 2 refused>"})
        self.assertEqual(allowed_results(EITHER), {"slept", "e6.0"})
        self.assertEqual(allowed_results(Node("either", 1, seconds=FOREVER, delays=[0])), {"e1.0"})
        self.assertEqual(allowed_results(Node("parallel", 3, parts=[SLEEP, Node("bulk", 2, count=2)])), {"[slept 2.0+2.1]"})

    def test_journals(self) -> None:
        cases = {
            "equal attempts": (remembered(1, "a") + won(1, 0) + remembered(2, "a") + won(2, 0), []),
            "a retried child": (ran("a") + ran("a") + took(CHILD, 1, "2", "a"), []),
            "a memo right before a crash": (took(MEMO, 1, "time", "a") + remembered(2, "b"), []),
            "another memo": (remembered(1, "a") + remembered(2, "b"), ["changed-result"]),
            "another winner": (won(1, 0) + won(2, 1), ["changed-winner"]),
            "another condition": (took(EITHER, 1, "slept") + took(EITHER, 2, "e6.0"), ["changed-result"]),
            "a repeated message": (took(MESSAGES, 1, "e4.0+e4.0+e4.0"), ["wrong-result"]),
            "swapped messages": (took(MESSAGES, 1, "e4.1+e4.0+e4.2"), ["wrong-result"]),
            "an event that nobody sent": (took(UNSENT, 1, ""), ["wrong-result"]),
            "a failure of a good child": (took(CHILD, 1, "failed"), ["wrong-result"]),
            "a short sleep": (took(SLEEP, 1, "slept", seconds=1), ["short-sleep"]),
            "a broken stream": ([Entry("error", ROOT.id, 1, "Error: durable stream error")], []),
            "a refused order of steps": ([Entry("error", ROOT.id, 1, "NonDeterminismError: step 1")], ["non-determinism"]),
            "two runs of a child": (ran("a") + ran("b"), ["repeated-child"]),
            "the result of another run": (ran("a") + took(CHILD, 1, "2", "b"), ["unknown-child"]),
        }
        for name, (journal, want) in cases.items():
            with self.subTest(name):
                self.assertEqual([code for code, _ in judge(ROOT, journal, None)], want)

    def test_output(self) -> None:
        journal = took(EITHER, 1, "slept")
        self.assertEqual(judge(EITHER, journal, "slept"), [])
        self.assertEqual([code for code, _ in judge(EITHER, journal, "e6.0")], ["wrong-output"])


class GeneratorTest(unittest.TestCase):
    def test_programs_repeat_and_can_end(self) -> None:
        for seed in range(100):
            program = generate(seed)
            self.assertEqual(program, generate(seed))
            self.assertTrue(allowed_results(program.root), program)

    def test_rules(self) -> None:
        same_sleep = Node("sleep", 20, seconds=SLEEP.seconds)
        cases = {
            "equal sleeps in a row": (Node("sequence", 21, parts=[SLEEP, same_sleep]), True),
            "equal sleeps at once": (Node("parallel", 21, parts=[SLEEP, same_sleep]), False),
            "a sleep like the loser of a race": (Node("sequence", 21, parts=[RACE, same_sleep]), False),
            "a memo beside a lookback": (Node("parallel", 21, parts=[MESSAGES, MEMO]), False),
            "work as long as the ttl": (Node("work", 21, millis=[0, 1000]), False),
        }
        for name, (root, want) in cases.items():
            with self.subTest(name):
                self.assertEqual(is_legal(Program(0, "agent", 1, root)), want)
