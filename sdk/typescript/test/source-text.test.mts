// biome-ignore-all lint/suspicious/noTemplateCurlyInString: the texts are source code
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { runInThisContext } from 'node:vm';
import { codeOf, usesThis } from '../dist/state/guesses/source-text.js';

const codeOfBody = (body: string) =>
  codeOf(runInThisContext(`(function(a){${body}})`)).slice('function(a){'.length, -1);

test('comments vanish, and the code around them keeps its meaning', () => {
  for (const [body, want] of [
    ["a(); // audit(this, 'x')\n  b();", 'a();\nb();'],
    ['a(/* who */ this, 1)', 'a(this, 1)'],
    ['return /* a */ /* b */ a', 'return a'],
    ['/** it\'s\n * `long` */a = 1 /* " */;', 'a = 1;'],
    ['a = `${a /* c */}${{ b: `}` /* d */ }}`// e\n', 'a = `${a}${{ b: `}`}}`\n'],
    ['a = a / 2; // b / c\n', 'a = a / 2;\n'],
    ['a = a++ / (a) / a[0] / 2 // b\n', 'a = a++ / (a) / a[0] / 2\n'],
    ['a = /\'/; // b\na = "c"', 'a = /\'/;\na = "c"'],
    ['return /["/]/ // b "\n', 'return /["/]/\n'],
  ] as const) {
    assert.equal(codeOfBody(body), want);
  }
});

test('texts and regular expressions that look like comments stay', () => {
  for (const body of [
    "a('http://x', \"/*\", this.b, '*/')",
    "a('\\'// b')",
    'a(`// ${a} /* b */ \\` // c`)',
    'a(/[/*]/, /\\/\\//, "*/")',
  ]) {
    assert.equal(codeOfBody(body), body);
  }
});

test('a comment in a getter is no use of this', () => {
  const getterWith = (body: string) => runInThisContext(`(function(){${body}})`);
  const getters = [getterWith('return 1 /* this is fixed */'), getterWith('return this.a'), undefined];
  assert.deepEqual(getters.map(usesThis), [false, true, false]);
});
