// Sample data of classes: their keys, calls and logs. sample.mjs adds it to its answers.
const id = (n) => `${(0x7c2f0000 + n * 7919).toString(16)}-52d1-7a3b-9f10-${String(n).padStart(12, '0')}`;
const ago = (seconds) => String(Date.now() - seconds * 1000);
const holder = { worker: id(900), workerName: 'agents-1', workerStatus: 'live' };

/** Text of a user that must not be read as HTML, reorder its neighbours, or widen the page. */
export const hostile = `<img src=x onerror=alert(1)> "it's" \u202egpj.exe ${'x'.repeat(160)}`;

export const busyKey = 'assistant/conv-17';
export const leftKey = 'assistant/conv-4';
/** A key with the History of an agent, whose worker was killed. */
export const chatKey = 'assistant/conv-9';
export const largeKey = 'assistant/conv-2210';
/** A key with ports, which only traffic keeps busy. */
export const portKey = 'kernel/ada';
/** A key that waits for its amount of a resource. */
export const waitingModel = 'llm/qwen-14b';
export const loadedModel = 'llm/llama-8b';
/** A key whose name, state, timer, log and error contain HTML. */
export const hostileKey = `assistant/a/../b?c#d%2F ${hostile}`;

const times = (count, medianMs, p99Ms) => ({ count: String(count), medianMs, p99Ms, maxMs: p99Ms * 2.4 });
const stats = (calls, failed, methodMs, waitMs = 0.8) => ({
  calls: String(calls), failed: String(failed), cancelled: '0', perSecond: calls / 900,
  wait: times(calls, waitMs, waitMs * 40), load: times(Math.round(calls / 20), 42, 2100), method: times(calls, methodMs, methodMs * 6), save: times(calls, 0.3, 4.1),
});
const room = (space, keys, idle, max, waiting) => ({ space, keys: String(keys), idle: String(idle), max: String(max), isUnlimited: !max, waiting: String(waiting), needed: String(keys - idle + waiting) });
const gpu = { name: 'gpu', total: 48, largestTotal: 24, held: 38.5, heldByOthers: 1.25, waiting: 28, waitingKeys: '2', tooLargeKeys: '1', missingWorkers: 1 };
const need = (key, amount, more) => ({ key, name: 'gpu', amount, reservedWorker: '', reservedWorkerName: '', isTooLarge: false, ...more });
const needs = [need(waitingModel, 14, { reservedWorker: holder.worker, reservedWorkerName: holder.workerName }), need(`llm/${hostile}`, 14), need('llm/llama-70b', 40.5, { isTooLarge: true })];
export const workerResources = { resources: [{ name: 'gpu', total: 24, held: 22.25 }, { name: 'm'.repeat(32), total: 64e9, held: 12.5e9 }, { name: 'tpu', total: 0, held: 0 }], reservedFor: needs.slice(0, 1) };
const classes = [
  { name: 'assistant', stored: true, methods: ['ask', 'history', 'summarize'], workers: 3, versions: [3, 2], room: room('assistant', 212, 187, 300, 0), unfinishedCalls: '26', storedKeys: '10412', storedBytes: '88200000', calls: { ...stats(38_200, 61 + 747, 310), refused: '747' } },
  { name: 'cart', stored: true, methods: ['add'], workers: 2, versions: [0], room: room('cart', 1840, 1838, 0, 0), unfinishedCalls: '2', storedKeys: '52007', storedBytes: '9100000', calls: stats(9100, 0, 0.4) },
  { name: 'kernel', stored: false, methods: ['run'], workers: 1, versions: [0], room: room('kernel', 3, 0, 3, 2), unfinishedCalls: '5', storedKeys: '0', storedBytes: '0', calls: stats(140, 9, 4200, 2900) },
  { name: 'llm', stored: false, methods: ['complete'], workers: 2, versions: [0], room: { ...room('llm', 5, 1, 0, 3), resource: gpu }, unfinishedCalls: '9', storedKeys: '0', storedBytes: '0', calls: stats(620, 0, 1800, 40) },
];
export const refusals = [{ workflow: 'assistant.ask', code: 'too_fast', calls: '700' }, { workflow: 'assistant.history', code: 'not_yours', calls: '47' }];
export const keyRoom = [classes[3].room, classes[2].room, classes[0].room, classes[1].room];
export const classWorkflows = classes.flatMap((c) => [...c.methods.map((m) => `${c.name}.${m}`), `${c.name}-free`]
  .map((name) => ({ id: name, name, className: c.name, sticky: 'HARD', versions: '1', tasks: 1, onLost: 'wait', workers: c.workers, notes: [] })));
const modelWorkers = [[3, 21, 22.25], [2, 17.5, 17.5]].map(([keys, amount, held], n) => ({
  ...holder, worker: id(900 + n), workerName: `agents-${n + 1}`, space: 'llm', keys: String(keys), idle: String(n), closing: '0', max: '0', version: 0, amount, resource: { name: 'gpu', total: 24, held },
}));
/** The workers that restarts have left behind. The first one holds no key. */
const killedWorkers = Array.from({ length: 23 }, (_, n) => ({ worker: id(950 + n), workerName: 'killed', workerStatus: 'lost', workerLost: true, space: 'cart', keys: n ? '1' : '0', idle: n ? '1' : '0', closing: '0', max: '0' }));
export const classWorkers = (space) => (space === 'llm' ? modelWorkers : [...killedWorkers.filter((w) => w.space === space), ...workersWithMaxKeys(space)]);
const workersWithMaxKeys = (space) => (classes.some((c) => c.name === space) ? [88, 71, 53] : [])
  .map((keys, n) => ({ ...holder, worker: id(900 + n), workerName: `agents-${n + 1}`, space, keys: String(keys), idle: String(keys - 9 + (n >> 1) * 2), closing: '0', max: '100', version: n < 2 ? 3 : 2 }));

const chatMessage = (role, text) => ({ id: 'm1', role, parts: [{ type: 'text', text }] });
/** Returns the summary of a call. `steps` has the number of steps for each name. */
const summary = (argument, steps = {}, more = {}) => ({
  argument: argument === undefined ? '' : JSON.stringify(argument), attempts: 1, steps: Object.values(steps).reduce((a, b) => a + b, 0),
  stepNames: Object.entries(steps).map(([name, n]) => ({ name, steps: n })), ...more,
});
const asks = (text, steps, more) => summary({ message: chatMessage('user', text) }, steps, more);

/** Returns a finished call that began `seconds` ago. `ms` has its times: wait, load, method and save. */
function call(n, stickyKey, method, seconds, ms, { timer = '', user = '', freeReason = '', summary: given = summary(), ...more } = {}) {
  const [waitUs, loadUs, methodUs, saveUs] = ms.map((x) => String(Math.round(x * 1000)));
  return {
    id: id(n), workflow: method ? `assistant.${method}` : 'assistant-free', status: more.error ? 'FAILED' : 'COMPLETED', sticky: 'HARD', pinnedTo: holder.worker, pinnedName: holder.workerName, stickyKey, freesKey: !method,
    createdMs: ago(seconds), startedMs: ago(seconds), finishedMs: ago(seconds - 1), tasks: 1, completed: 1, failedTask: more.error ? method : '', error: '', ...more,
    call: { method, freeReason, timer, user, waitUs, summary: method ? given : null, times: { loadUs, methodUs, saveUs } },
  };
}
const unfinished = (n, seconds, given, more) => ({ ...call(n, busyKey, 'ask', seconds, []), finishedMs: '0', call: { method: 'ask', waitUs: '0', summary: given }, ...more });
const inLine = { status: 'QUEUED', waitsFor: 'CONCURRENCY_LIMIT', waitsLabel: 'Waiting for its turn', waitsBehind: 'ask' };
const openCalls = () => [unfinished(1, 10, asks('Can I still change the address?', { model: 1 }), { status: 'RUNNING' }), unfinished(2, 6, asks('It is 12 Harbour Road.', {}, { attempts: 0 }), inLine)];
const finishedCalls = () => [
  call(3, busyKey, 'ask', 40, [0.9, 0, 640, 0.6], { user: 'ann', summary: asks('Please refund order 1204.', { model: 2, refund: 1 }, { attempts: 2 }) }),
  call(4, busyKey, 'summarize', 95, [1.1, 0, 1200, 0], { timer: 'digest', summary: summary({ days: 7, language: 'en' }, { fetch: 200 }, { steps: 340, attempts: 3 }), error: 'TimeoutError: the model did not answer' }),
  call(5, busyKey, 'history', 180, [1900, 0, 0.4, 0.1], { user: 'ann' }),
  call(6, busyKey, 'ask', 182, [1.4, 3400, 520, 0.7], { user: 'ann', summary: asks('Where is my order?', { model: 1 }) }),
  call(7, busyKey, '', 4000, [0.5, 0, 0, 85], { freeReason: 'idle' }),
  ...Array.from({ length: 9 }, (_, n) => call(10 + n, busyKey, 'ask', 5000 + n * 70, [0.8, 0, 380 + n * 41, 0.5])),
  call(30, leftKey, '', 2400, [0.5, 0, 0, 31], { freeReason: 'evicted' }),
  call(31, leftKey, 'ask', 2700, [0.7, 38, 710, 0.4], { summary: summary(undefined, { model: 1 }, { isUnrecorded: true }) }),
  call(33, leftKey, 'ask', 2800, [0.7, 0, 0.2, 0], { summary: summary([1, 2], {}, { isArgumentCut: true }), error: 'try again in 3 seconds', refusal: 'too_fast' }),
  { ...call(34, portKey, 'limpet-load', 182, [1.2, 2800, 0.1, 0]), workflow: 'kernel.limpet-load' },
  call(32, hostileKey, 'ask', 50, [1, 2, 3, 0], { error: hostile, user: hostile, summary: summary(hostile, { [hostile]: 2 }) }),
];
export const calls = () => [...openCalls(), ...finishedCalls()];
export const [waitingCall, failedCall, slowCall, freeRun, refusedCall, loadCall] = [2, 4, 6, 7, 33, 34].map(id);

export function listCalls(q) {
  const runs = calls().filter((r) => (q.stickyKey ? r.stickyKey === q.stickyKey : r.workflow === q.workflow) && (!q.status || q.status.includes(r.status)));
  const [from, to] = [Number(q.cursor ?? 0), Number(q.cursor ?? 0) + q.limit];
  return { runs: runs.slice(from, to), more: to < runs.length, next: to < runs.length ? String(to) : '' };
}

export const methodSteps = () => [
  ['model', 'DONE', 1, { result: '{"tool":"refund","order":1204}' }],
  ['refund 1204', 'INTERRUPTED', 1, { label: 'at most once', endedMs: '0', stepId: id(801) }],
  [hostile, 'FAILED', 2, { label: 'at most once', error: 'BankError: the account is closed' }],
  ['card', 'RAISED', 2, { error: 'declined: the card has expired' }],
  ['notify', 'UNSTORABLE', 2, { error: "StateError: the result of the step 'notify' can't be stored exactly: result is a Response" }],
  ['charge', 'DONE', 1, { result: '"receipt 7"', isUnused: true }],
  ['model #2', 'DONE', 2, { result: JSON.stringify('Your order left the warehouse today. '.repeat(3)) }],
].map(([text, status, attempt, more], n) => ({
  taskRun: id(800), task: 'ask', number: String(n + 1), branch: '1', kind: 'STEP', status, text, label: '', result: '', error: '', attempt, isFromEarlierAttempt: attempt === 1,
  startedMs: ago(190 - 2 * n), endedMs: ago(189 - 2 * n), ...more,
}));

export function callDetails(runId) {
  const run = calls().find((r) => r.id === runId);
  if (!run) return undefined;
  const answers = run.status === 'COMPLETED' && !run.freesKey;
  const task = {
    id: id(800), name: run.call.method || 'free', status: run.status, attempt: runId === slowCall ? 1 : 0, ...holder, parents: [], children: [], events: [], streamedOmitted: '0',
    steps: runId === slowCall ? methodSteps().length : 0,
    error: run.refusal ? run.error : run.error && `${run.error}\nTraceback (most recent call last):\n  File "assistant.py", line 31, in summarize\n    summary = await model.complete(self.state.lines)`,
    output: answers ? '{"output":{"tokens":9007199254740993,"sources":["orders/1204"]}}' : '', streamed: answers ? 'Your order left the warehouse today.' : '',
  };
  return { run, tasks: [task], pin: null, input: JSON.stringify({ key: 'conv-17', input: 'Where is my order?' }), metadata: '' };
}

export function keyLog(name) {
  const run = calls().findLast((r) => r.stickyKey === name && r.call.method);
  const messages = name === hostileKey ? [hostile] : ['loaded 14 lines of history', 'asking the model, 1,840 tokens', 'the model is slow, trying the second region', 'answered with 212 tokens'];
  return { lines: run ? messages.map((message, n) => ({ atMs: ago(190 - n), task: 'ask', runId: run.id, level: n === 2 ? 'WARN' : 'INFO', message })) : [], more: false };
}

const timer = (name, method, more) => ({ name, method, argument: '', dueUnixMs: ago(-5400), runId: '', isRunning: false, failures: 0, retryUnixMs: '0', problem: '', ...more });
function stored(state, timers = [], lists = []) {
  const fields = Object.entries(state).map(([name, value]) => ({ name, value: JSON.stringify(value) }));
  return { version: 'v1', fields, timers, lists, bytes: String(JSON.stringify(state).length), updatedUnixMs: ago(39), expiresUnixMs: ago(-7e6) };
}
const list = (name) => ({ name, generation: 'g1', length: '12408', bytes: '9300000', items: [] });
const turns = [['Where is my order?', 'It left the warehouse today.\nIt should arrive on Friday.'], [hostile, 'A long answer. '.repeat(90)]]
  .map(([question, answer]) => JSON.stringify({ question: chatMessage('user', question), answer: chatMessage('assistant', answer), messages_json: [], call: id(1), question_id: 'q', answer_id: 'a' }));
function readList(q) {
  if (q.list === 'history') return { items: turns, start: '0', length: '2', generation: 'g1' };
  const { length, generation } = list(q.list);
  const start = q.last ? length - q.limit : Number(q.start);
  const item = (n) => JSON.stringify(q.list === hostile ? hostile : { role: n % 2 ? 'assistant' : 'user', text: `Message ${n}. `.repeat(n % 10 === 3 ? 90 : 1) });
  return { items: Array.from({ length: Math.min(q.limit, length - start) }, (_, i) => item(start + i)), start: String(start), length, generation };
}
const conversation = { language: 'en', lines: ['Where is my order?', 'It left the warehouse today.'], tokens: 2052 };
const largeState = { lines: Array.from({ length: 20_000 }, (_, n) => `line ${n} of a very long conversation`), ...Object.fromEntries(Array.from({ length: 5000 }, (_, n) => [`seen-${n}`, n])) };
const inMemory = (name, runs) => ({
  key: { name, ...holder, state: runs.length ? 'busy' : 'idle', sinceMs: ago(182), idleSeconds: 49, idleLimitSeconds: 1800, closingReason: '', startedRuns: '1', waitingRuns: '1' }, runs, freeWorkflow: 'assistant-free', notSaved: '',
});

const published = (values) => ({
  watchers: '3', events: '41', latestEvents: values.map((x) => JSON.stringify(x)).map((value, n) => ({ index: String(41 - n), atMs: ago(39 + n * 60), value, bytes: String(value.length) })),
});

const disk = (more) => ({ id: '4f1c09be5d2a47c8a0e3b6917f52d8c4', status: 'live', workers: ['agents-1', 'agents-2'], workerCount: 2, hardKeys: '212', softKeys: '0', lastWorker: '', lostMs: '0', space: { freeBytes: '41000000000', totalBytes: '107000000000', shortage: 'NONE' }, ...more });
const lostDisk = () => disk({ status: 'lost', workers: [], workerCount: 0, space: undefined, lastWorker: 'agents-1', lostMs: ago(1900) });

const ports = [['debug', 27_113, 'NONE', 0, 0], ['jupyter', 20_417, 'RUNNING', 0, 14], ['preview', 24_980, 'ENDED', 3, 0], ['a'.repeat(32), 21_002, 'STARTING', 1, 0]]
  .map(([name, number, process, restarts, connections]) => ({ name, number, graceMs: '30000', process: `PROCESS_${process}`, restarts, connections, output: `\u001b[32m${name} is starting\u001b[39m\n${hostile}\n`, problem: process === 'ENDED' ? `vite has exited with code 1. Its last output:\nError: Cannot find module './vite.config.js' ${hostile}` : '' }));
const withKey = ({ key, ...more }, changes) => ({ ...more, key: { ...key, ...changes } });
const withTraffic = (inUse, traffic, changes) => withKey(inUse, { traffic, ...changes });

export function describeKey(name) {
  const known = classes.find((c) => name.startsWith(`${c.name}/`));
  const data = {
    [busyKey]: { folder: { hard: false, waitMs: '40000', disk: disk() }, ...published([{ typing: 'ann' }, { line: 'It left the warehouse today.' }]), inUse: inMemory(name, openCalls()), stored: stored(conversation, [timer('digest', 'summarize', { failures: 3, retryUnixMs: ago(-16), runId: failedCall }), timer('goodbye', 'ask', { argument: '"Anything else?"' })]) },
    [leftKey]: { folder: { hard: true, waitMs: '0', disk: lostDisk() }, left: { reason: 'evicted', text: 'it made room for another key', atMs: ago(2399), ...holder, freeRun: id(30), error: '' }, stored: stored(conversation, [], [list('messages')]) },
    [chatKey]: {
      inUse: withKey(inMemory(name, []), { workerStatus: 'lost', workerLost: true, movesWithNextRun: true }),
      stored: { ...stored({}, [], [{ ...list('history'), length: '2', bytes: '62000' }]), bytes: '0' },
    },
    [portKey]: { hasPorts: true, ports, inUse: withTraffic(inMemory(name, []), { active: true }, { state: 'busy' }) },
    [`${portKey}-frozen`]: {
      hasPorts: true, methods: [], portsError: "the worker hasn't answered within 1s",
      inUse: withTraffic(inMemory(name, []), { active: true, leaving: true, graceSeconds: 24 }, { state: 'closing', closingReason: 'drained' }),
    },
    [loadedModel]: { inUse: withKey(inMemory(name, []), { resource: need(name, 8.5) }) },
    [waitingModel]: { loadFailedOn: ['agents-2'], inUse: withKey(inMemory(name, []), { worker: '', workerName: '', state: 'unbound', resource: needs[0] }) },
    [largeKey]: { stored: stored(largeState), nearLimits: [{ limit: 'bytes', used: '860000', max: '1048576', largestField: 'lines' }] },
    [hostileKey]: { folder: { hard: true, waitMs: '0', disk: { ...lostDisk(), lastWorker: hostile } }, ...published([hostile]), inUse: inMemory(name, []), stored: stored({ [hostile]: hostile }, [timer(hostile, 'ask', { argument: JSON.stringify(hostile), problem: hostile })], [list(hostile)]) },
  }[name];
  return { inUse: null, left: null, stored: null, hidesStored: false, nearLimits: [], latestEvents: [], ports: [], loadFailedOn: [], methods: known?.methods ?? [], isStoredClass: Boolean(known?.stored), ...data };
}

/** The reasons in the answer of Explain for the key with waiting calls. */
export const lineReasons = [{ code: 'CONCURRENCY_LIMIT', label: 'Waiting for its turn', class: 'wait', summary: '1 call waits behind `ask`, which has run for 10s', evidence: [], clearsWhen: 'the earlier calls have ended', action: '' }];

function getClass({ name }) {
  const info = classes.find((c) => c.name === name);
  if (!info) return { httpStatus: 404, code: 'NotFound', message: 'there is no such class' };
  const rank = (first, entry) => [first, ...[903, 5512, 88, 7041, 316, 1290].map((n) => `${name}/conv-${n}`)].map((key, n) => ({ name: key, runId: slowCall, method: 'ask', ...entry(n + 1) }));
  const isFull = name === 'kernel';
  return {
    info, windowSeconds: 900, evictions: '14',
    methods: info.methods.map((method, n) => ({ name: method, workflow: `${name}.${method}`, shared: n === 1, paused: false, workers: info.workers, retries: n & 2, timeoutSeconds: 60, calls: stats([30_000, 8000, 200][n], [12, 0, 49][n], [340, 0.4, 1200][n]) })),
    busiest: rank(busyKey, (n) => ({ calls: String(Math.round(2400 / n ** 2)) })),
    unfinished: isFull ? [] : [{ name: busyKey, calls: '2', runId: slowCall, method: 'ask', ms: 9900 }],
    slowest: rank(busyKey, (n) => ({ ms: 3920 / n, slowestPart: n === 1 ? 'load' : 'method' })),
    largest: info.stored ? rank(largeKey, (n) => ({ bytes: String(Math.round(860_000 / n ** 2)) })) : [],
    refusals, waitingForResource: info.room.resource ? needs : [],
    failingWithoutRefused: rank(busyKey, (n) => ({ calls: String(Math.ceil(21 / n ** 2)), runId: failedCall, method: 'summarize', error: 'TimeoutError: the model did not answer' })).slice(0, 4)
      .concat(isFull ? [{ name: hostileKey, calls: '1', runId: failedCall, method: 'run', error: hostile }] : []),
    advice: info.room.resource ? { code: 'NO_ROOM', text: 'Add 1 worker with 24 gpu. 2 keys wait for 28 in total, because the keys in memory have calls, or are never evicted.' } : isFull ? { code: 'NO_ROOM', text: 'Add 1 worker, or raise max_keys. The workers have room for 3 keys, and 2 keys wait for room.' } : { code: 'ENOUGH', text: 'No further worker is needed: 275 more keys can start at once.' },
    minutes: Array.from({ length: 15 }, (_, n) => ({ endMs: ago(840 - n * 60), calls: String(Math.round(2400 + 500 * Math.sin(n / 2))), failed: String(n % 5 === 3 ? 16 : 1) })),
  };
}

export const classAnswers = {
  ListClasses: () => ({ classes, more: false, windowSeconds: 900 }),
  GetClass: getClass,
  CallMethod: (q) => ({ runId: q.method === 'summarize' ? failedCall : slowCall }),
  ReadList: readList,
  DeleteStoredKeys: (q) => ({ deleted: q.keys }),
};
