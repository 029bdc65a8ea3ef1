import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { argumentJson, member, splitKey } from '../src/lib/calls';
import { cli, quote } from '../src/lib/cli';
import { place } from '../src/lib/dag';
import { ago, brief, bytes, count, duration, errorText, fineDuration, hue, percent, pretty, rate, shortId, shortTaskId, words } from '../src/lib/format';
import { compare } from '../src/lib/lab';
import { elections } from '../src/lib/overview';
import { columns, orphaned, skew } from '../src/lib/pins';
import { href, parse } from '../src/lib/route';
import { attempts, lanes, scale } from '../src/lib/timeline';
import type { PinInfo, SeriesPoint, TaskEventInfo, TaskRunInfo, WorkerInfo } from '../src/lib/types';

test('durations show their two largest units', () => {
  const want: [number, string][] = [[0, '0ms'], [-5, '0ms'], [999, '999ms'], [1000, '1s'], [1500, '1.5s'], [59_400, '59s'], [60_000, '1m'], [200_000, '3m 20s'], [3_600_000, '1h'], [7_440_000, '2h 4m'], [90_000_000, '1d 1h'], [NaN, '–']];
  for (const [ms, text] of want) assert.equal(duration(ms), text, String(ms));
  assert.equal(ago(0, 5), '–');
  assert.equal(ago(1000, 500), 'now', 'the clock of the browser is behind the clock of the cluster');
  assert.equal(ago(1000, 5400), '4s');
});

test('rounding hides neither the only failure nor the only success', () => {
  assert.deepEqual([0, 1, 250, 5000, 9999, 10_000].map((n) => percent(n, 10_000)), ['0%', '<0.1%', '2.5%', '50%', '>99%', '100%']);
});

// For a worker with the name --help, the dashboard once suggested a command that shows the help.
test('names are quoted in suggested commands', () => {
  const names = JSON.parse(readFileSync('internal/text/shell/testdata/names.json', 'utf8')) as string[];
  const calls = names.flatMap((name): [string, string[]][] => [
    [cli('get', [name], { limit: '7', wait: true }), name.startsWith('-') ? ['get', '--limit', '7', '--wait', '--', name] : ['get', name, '--limit', '7', '--wait']],
    [cli('list', [], { worker: name }), !name ? ['list'] : name.startsWith('-') ? ['list', `--worker=${name}`] : ['list', '--worker', name]],
  ]);
  const limpet = `limpet() { for x in "$@"; do printf '%s\\0' "$x"; done; printf 'end\\0\\0'; }`;
  const ran = spawnSync('sh', ['-c', [limpet, ...calls.map(([line]) => line)].join('\n')], { encoding: 'utf8' });
  assert.equal(ran.stderr, '');
  const got = ran.stdout.split('end\0\0').slice(0, -1).map((x) => x.split('\0').slice(0, -1));
  assert.equal(got.length, calls.length);
  calls.forEach(([line, want], i) => assert.deepEqual(got[i], want, line));
  for (const [line] of calls) assert.doesNotMatch(line, /[^\P{Cc}\n]|\p{Bidi_Control}/u, 'the command contains control characters');
});

test('large numbers, which arrive as strings, are formatted', () => {
  assert.equal(count('12345'), '12,345');
  assert.equal(brief('9999'), '9,999');
  assert.equal(brief(123_400), '123.4K');
  assert.equal(count(undefined), '0');
  assert.equal(bytes('81200000000'), '81 GB');
  assert.equal(words('PIN_WORKER_FULL'), 'pin worker full');
  const made = ['01a29535-a687-70b4-a59e-192284d31f7c', '01a29535-a687-7a3c-8f44-64ea9c2f52df'].map(shortId);
  assert.notEqual(made[0], made[1], 'short ids of the same millisecond must differ');
  assert.equal(shortId('gpu-1'), 'gpu-1');
  assert.equal(shortTaskId('01a29535-a687-70b4-a59e-192284d31f7c'), '…192284d31f7c');
  assert.equal(pretty('no json'), 'no json');
  assert.ok(hue('gpu-1') >= 0 && hue('gpu-1') < 8);
});

test('errors contain no data that only SDKs need', () => {
  const metadata = '\n\n{"__hatchet_error_metadata__": {"task_run_external_id": "1"}}';
  const rows: [string, string][] = [
    [`ValueError: no\\\ncard\nTraceback${metadata}`, 'ValueError: no\ncard\nTraceback'],
    [`Failed: run 1\\\nValueError: no\\\\\ncard${metadata}`, 'Failed: run 1\nValueError: no\ncard'],
    ['{"message":"no card","stack":"Error: no card\\n  at x"}', 'Error: no card\n  at x'], ['{"message":"no card","stack":"  at x"}', 'no card\n  at x'],
    ['{"error":"no card"}', 'no card'], ['"no card"', 'no card'], ['{"code":7}', '{"code":7}'], ['{"message":["a"]}', '{"message":["a"]}'],
    ['null', 'null'], ['7', '7'], ['no\\\ncard', 'no\\\ncard'], ['', ''],
    ['ValueError: no\n  line 3\n    at limpet: code=limpet.crash bytes=14+9', 'ValueError: no\n  line 3'],
  ];
  for (const [text, want] of rows) assert.equal(errorText(text), want);
});

test('large integers in JSON are not rounded', () => {
  const rows: [string, string][] = [
    ['{"id":1791234567890123457}', '{\n  "id": 1791234567890123457\n}'],
    ['{ "a" : [ 18446744073709551615, 1.0, -1e400, {} , [] ], "b":{"c":null} }', '{\n  "a": [\n    18446744073709551615,\n    1.0,\n    -1e400,\n    {},\n    []\n  ],\n  "b": {\n    "c": null\n  }\n}'],
    ['12345678901234567890', '12345678901234567890'],
    ['{"a\\"{":"[1,\\u00e9]\\n"}', '{\n  "a\\"{": "[1,é]\\n"\n}'],
    ['""', '""'], ['', ''], ['{"a":', '{"a":'],
  ];
  for (const [text, want] of rows) assert.equal(pretty(text), want);
  assert.equal(count('9007199254740993'), '9,007,199,254,740,993');
});

test('parse reverses href', () => {
  const r = parse(href(['runs', 'a/b ü'], { tab: 'logs', none: undefined, q: 'x&y=1' }));
  assert.deepEqual(r, { path: ['runs', 'a/b ü'], query: { tab: 'logs', q: 'x&y=1' } });
  assert.deepEqual(parse('#/runs/%E0%A4%A'), { path: ['runs', '%E0%A4%A'], query: {} }, 'typed by hand');
  assert.deepEqual(parse(''), { path: [], query: {} });
});

test('a command line can be pasted into a shell', () => {
  assert.equal(cli('run list', [], { status: 'failed', workflow: '' }), 'limpet run list --status failed');
  assert.equal(quote("it's; rm -rf /"), `'it'\\''s; rm -rf /'`);
  assert.equal(quote('$(x)'), "'$(x)'");
});

const task = (name: string, events: [number, string, number?, string?][], status = 'COMPLETED'): TaskRunInfo => ({
  id: name, name, status, events: events.map(([atMs, code, attempt = 0, worker = '']) => ({ atMs: String(atMs), code, attempt, worker, workerName: worker, cause: '', text: '', error: '' }) satisfies TaskEventInfo),
}) as unknown as TaskRunInfo;

test('attempts are divided into phases', () => {
  const list = attempts(task('a', [[0, 'QUEUED'], [10, 'ASSIGNED', 0, 'w1'], [20, 'STARTED', 0, 'w1'], [50, 'FAILED', 0, 'w1'], [50, 'RETRYING'], [60, 'QUEUED', 1], [70, 'ASSIGNED', 1, 'w2'], [80, 'STARTED', 1, 'w2']], 'RUNNING'), 200);
  assert.deepEqual(list.map((a) => [a.worker, a.end, ...a.phases.map((p) => `${p.kind} ${p.from}-${p.to}`)]), [
    ['w1', 'FAILED', 'wait 0-10', 'sent 10-20', 'run 20-50'], ['w2', '', 'wait 60-70', 'sent 70-80', 'run 80-200'],
  ]);
});

test('without events, the phases come from the times of the task run', () => {
  const t = { ...task('a', []), queuedMs: '5', assignedMs: '7', startedMs: '9', finishedMs: '0', attempt: 0, worker: 'w', workerName: 'w', status: 'RUNNING' };
  assert.deepEqual(attempts(t, 20)[0].phases.map((p) => p.to), [7, 9, 20]);
  assert.deepEqual(attempts({ ...t, queuedMs: '0', assignedMs: '0', startedMs: '0' }, 20), []);
});

test('the time scale shortens idle time and keeps the order', () => {
  const list = [...attempts(task('a', [[0, 'ASSIGNED', 0, 'w'], [1000, 'COMPLETED']]), 0), ...attempts(task('b', [[600_000, 'ASSIGNED', 0, 'w'], [601_000, 'COMPLETED']]), 0)];
  const cut = scale(list, true);
  assert.equal(cut.breaks.length, 1);
  assert.equal(cut.breaks[0].ms, 599_000);
  assert.ok(Math.abs(cut.at(1000) - 0.48) < 1e-9 && Math.abs(cut.at(601_000) - 1) < 1e-9);
  let last = -1;
  for (let t = 0; t <= 601_000; t += 500) {
    assert.ok(cut.at(t) >= last && cut.at(t) <= 1 + 1e-9, `at ${t}`);
    last = cut.at(t);
  }
  assert.equal(scale(list, false).breaks.length, 0);
});

test('overlapping attempts on a worker get separate rows', () => {
  const at = (name: string, from: number, to: number, w: string) => attempts(task(name, [[from, 'ASSIGNED', 0, w], [to, 'COMPLETED']]), 0);
  const l = lanes([...at('a', 0, 10, 'w1'), ...at('b', 5, 12, 'w1'), ...at('c', 10, 20, 'w1'), ...at('d', 0, 3, 'w0')]);
  assert.deepEqual(l.map((x) => [x.name, ...x.rows.map((r) => r.map((a) => a.task.name).join())]), [['w0', 'd'], ['w1', 'a,c', 'b']]);
});

test('the graph places steps after their parents, and ignores unknown parents', () => {
  const p = place([{ id: '1', name: 'a', parents: [] }, { id: '2', name: 'b', parents: ['a'] }, { id: '3', name: 'c', parents: ['2', 'gone'] }], { w: 100, h: 40 });
  assert.deepEqual(p.boxes.map((b) => b.x).sort((a, b) => a - b), p.boxes.map((b) => b.x));
  assert.equal(p.lines.length, 2);
  assert.ok(p.width > 300);
  const down = place([{ id: '1', name: 'a', parents: [] }, { id: '2', name: 'b', parents: ['a'] }], { w: 100, h: 40 }, true);
  assert.ok(down.boxes[1].y > down.boxes[0].y + 40);
});

test('the steps of a graph stand behind their parents, and never overlap', () => {
  // Later steps come first, and the parents are spread over many layers.
  const steps = Array.from({ length: 60 }, (_, n) => ({ id: `${n}`, name: `s${n}`, parents: n % 7 ? [`${(n * 5) % (n - 1 || 1)}`, `s${n >> 1}`] : [] })).reverse();
  const { boxes, width, height } = place(steps, { w: 100, h: 40 });
  for (const [i, a] of boxes.entries()) {
    assert.ok(a.x >= 0 && a.y >= 0 && a.x + 100 <= width && a.y + 40 <= height, `${a.id} is outside`);
    for (const b of boxes) {
      assert.ok(a === b || a.x !== b.x || Math.abs(a.y - b.y) > 40, `${a.id} overlaps ${b.id}`);
      if (steps[i].parents.some((p) => p.replace('s', '') === b.id)) assert.ok(b.x + 100 < a.x, `${a.id} is not behind ${b.id}`);
    }
  }
});

test('a chain is straight, and a line that skips a layer passes beside its steps', () => {
  const graph = (parents: string[][]) => place(parents.map((p, n) => ({ id: `${n}`, name: '', parents: p })), { w: 100, h: 40 });
  assert.deepEqual(graph([[], ['0'], ['1']]).boxes.map((b) => b.y), [2, 2, 2]);
  const { boxes, lines } = graph([[], ['0'], ['0', '1']]);
  const lane = Number(lines.find((d) => d.includes('L'))?.split(',').at(-1));
  assert.ok(lane < boxes[1].y || lane > boxes[1].y + 40, `the lane is at ${lane}`);
  assert.equal(graph([['1'], ['0']]).boxes.length, 2, 'a cycle');
});

test('the lines from several roots do not cross if they need not', () => {
  const parents = { a: '', b: '', c: '', d: '', e: '', f: '', ad: 'a d', be: 'b e', cf: 'c f', x: 'ad cf', end: 'x be' };
  const { lines } = place(Object.entries(parents).map(([id, of]) => ({ id, name: id, parents: of.split(' ') })), { w: 100, h: 40 });
  const ends = lines.map((d) => d.split(/[MC L,]/).map(Number)).map((n) => ({ x: n[1], from: n[2], to: n[8] }));
  assert.equal(ends.length, 11);
  assert.deepEqual(ends.filter((a) => ends.some((b) => a.x === b.x && a.from < b.from && a.to > b.to)), []);
});

test('the argument and the result of a call keep their digits, and nested members are not confused with them', () => {
  assert.equal(member('{"hints":{"input":1},"input":{"a":[9007199254740993],"b":{}},"key":"k"}', 'input'), '{\n  "a": [\n    9007199254740993\n  ],\n  "b": {}\n}');
  assert.equal(member('{"output":"a,\\n  \\"b\\n}"}', 'output'), '"a,\\n  \\"b\\n}"');
  assert.deepEqual(['{"key":"k","hints":{"input":1}}', '', 'text'].map((json) => member(json, 'input')), ['', '', '']);
  assert.deepEqual(['', '17', '"17"', 'hello', ' ', '{"a":'].map(argumentJson), ['', '17', '"17"', '"hello"', '" "', null]);
  assert.deepEqual(['chat/a/b', 'chat'].map(splitKey), [['chat', 'a/b'], ['chat', '']]);
});

test('short times and low rates are not rounded to 0', () => {
  assert.deepEqual([0, 0.01, 0.44, 3, 9.96, 1500].map(fineDuration), ['0ms', '<0.1ms', '0.4ms', '3ms', '10ms', '1.5s']);
  assert.deepEqual([0, 1 / 60, 4.26, 42.4].map(rate), ['0', '0.017', '4.3', '42']);
});

const worker = (id: string, pins: number, used: number, more = {}): WorkerInfo => ({ id, name: id, lease: 'live', mode: 'active', pins: String(pins), slots: [{ type: '', used, total: 10 }], ...more }) as WorkerInfo;
const pin = (runId: string, w: string, more = {}): PinInfo => ({ runId, worker: w, workerName: w, strategy: 'HARD', lease: 'live', whyCode: '', waitingTask: '', ...more }) as PinInfo;

test('idle slots count as stranded only while a HARD run waits for another worker', () => {
  const list = [worker('a', 6, 10), worker('b', 2, 1), worker('c', 0, 0, { lease: 'lost' })];
  assert.deepEqual([skew(list, [pin('1', 'a')]).idle, skew(list, [pin('1', 'a')]).ratio], [0, 1.5]);
  const s = skew(list, [pin('1', 'a', { waitingTask: 't', whyCode: 'PIN_WORKER_FULL' }), pin('2', 'a', { waitingTask: 't', whyCode: 'PARENTS_PENDING' })]);
  assert.deepEqual([s.waiting, s.idle, s.hottest?.name], [1, 9, 'a']);
  assert.equal(skew([], []).ratio, 0);
});

test('the pin map has a column for removed workers, and counts the pins that it omits', () => {
  const c = columns([worker('a', 5, 0)], [pin('1', 'a'), pin('2', 'a'), pin('3', 'a'), pin('4', 'gone')], 2);
  assert.deepEqual(c.map((x) => [x.name, x.pins.length, x.more]), [['a', 2, 3], ['gone', 1, 0]]);
  assert.equal(orphaned([pin('1', 'a', { lease: 'lost' }), pin('2', 'a', { lease: 'live, draining' }), pin('3', 'a', { lease: 'unknown' })]).length, 2);
});

test('the fault lab distinguishes moved HARD runs from finished runs', () => {
  const before = [pin('1', 'a'), pin('2', 'a'), pin('3', 'a'), pin('4', 'a', { strategy: 'SOFT' })];
  const v = compare(before, [pin('1', 'a'), pin('2', 'b'), pin('4', 'b', { strategy: 'SOFT' }), pin('5', 'a')]);
  assert.deepEqual([v.kept, v.over, v.softMoved, v.hardMoved.map((p) => p.runId)], [1, 1, 1, ['2']]);
});

test('a higher term marks an election', () => {
  const p = (atMs: number, term: number) => ({ atMs: String(atMs), term: String(term) }) as SeriesPoint;
  assert.deepEqual(elections([p(1, 0), p(2, 3), p(3, 3), p(4, 5)]), [{ at: 4, text: 'term 5' }]);
});
