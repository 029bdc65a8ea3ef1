// The probe of the TypeScript library. tests/libraries/contract/driver.py describes its modes and steps.
import assert from 'node:assert';
import { once } from 'node:events';
import { appendFileSync, existsSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { connect } from 'node:net';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import * as limpet from 'limpet';

const app = new limpet.App();
const fileOf = (key, name) => join(process.env.STORE, `${key.replaceAll('/', '_')}.${name}`);
const isFenced = (name) => name.startsWith('fenced');
const isLive = (name) => name.includes('live');
const version = Number(process.env.CLASS_VERSION ?? 0);
const versionOf = ({ constructor: type }) => type.isLive && { version };
const has = (key, name) => existsSync(fileOf(key, name));
const note = (key, text) => appendFileSync(fileOf(key, 'events'), `${text}\n`);

function beginHook(key, hook) {
  if (has(key, 'log')) limpet.log.info('in %s', hook);
  note(key, hook);
  const file = fileOf(key, `fail-${hook}`);
  if (!existsSync(file)) return;
  const [how, ...later] = readFileSync(file, 'utf8').split(' ');
  if (later.length > 0) writeFileSync(file, later.join(' '));
  else if (how) rmSync(file);
  const message = 'the store is down';
  if (how === 'app') throw new limpet.AppError('store', message);
  throw how === 'crash' ? message : new (how === 'final' ? limpet.NonRetryableError : Error)(message);
}

async function hold(key, hook) {
  while (has(key, `hold-${hook}`)) await sleep(10);
}

async function runStepsOfHook(instance, hook) {
  const file = fileOf(instance.key, `${hook}-steps`);
  if (!existsSync(file)) return;
  const steps = JSON.parse(readFileSync(file, 'utf8'));
  rmSync(file);
  await instance.run(steps);
}

async function waitForFile(key, name, signal) {
  while (!has(key, name)) await sleep(10, undefined, { signal });
}

// Python's bytes arrive as a string if they are UTF-8.
const bytesOf = (data) => Buffer.from(typeof data === 'string' || data instanceof Uint8Array ? data : undefined);

class Reply {
  authorization = 'sk_secret';
}

class GatewayError extends Error {
  response = new Reply();
}

const handles = new Map();
const jobs = [];

/** enqueue runs jobs one at a time. Like p-queue, it starts each job in the context of the job before it. */
function enqueue(job) {
  return new Promise((resolve) => {
    jobs.push(async () => {
      const outcome = job();
      await Promise.allSettled([outcome]);
      resolve(outcome);
      jobs.shift();
      void jobs[0]?.();
    });
    if (jobs.length === 1) void jobs[0]();
  });
}

/** useQueue executes the step "queue". */
function useQueue(key, name, executeInner) {
  const call = limpet.currentCall();
  const outcome = enqueue(async () => {
    note(key, `call=${call.id} user=${call.user ?? ''}`);
    return name ? call.step(name, executeInner, { atMostOnce: true }) : call.run(() => executeInner());
  });
  writeFileSync(fileOf(key, 'queued'), '');
  return outcome;
}

/**
 * execute executes a step that all classes have for the scenarios of `call.step`, or else one of the class's `own`.
 * `running` is the argument of the innermost step's function.
 */
async function execute(instance, own, { do: action, text, call, steps = [], body, ...flags }, result, running) {
  const { key } = instance;
  const options = { atMostOnce: action.endsWith('-once'), retry: flags.retry, independent: flags.independent };
  const put = (values) => {
    result.values ??= [];
    for (const value of values) result.values.push(value);
  };
  const executeAll = async (all, innermost = running) => {
    const inner = { values: [] };
    for (const one of all) await execute(instance, own, one, inner, innermost);
    return inner;
  };
  const executeInner = (innermost) => executeAll(steps, innermost);
  const attempt = async () => {
    const { signal } = instance;
    try {
      return (await executeAll(steps)).values;
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof limpet.StepInterrupted) return [`interrupted ${error.stepName} ${error.stepId}`];
      return [error instanceof limpet.AppError ? `refused ${error.code} ${error.message}` : `error ${error.message}`];
    }
  };
  switch (action) {
    case 'step':
    case 'step-once':
      return put((await limpet.currentCall().step(text, executeInner, options)).values);
    case 'handle':
      return handles.set(key, limpet.currentCall());
    case 'handle-step':
      return put((await handles.get(key).step(text, executeInner)).values);
    case 'yielding':
    case 'yielding-once': {
      const generate = async function* (innermost) {
        for (const one of steps) yield* one.do === 'nan' ? [Number.NaN] : (await executeAll([one], innermost)).values;
      };
      for await (const item of limpet.currentCall().yieldingStep(text, generate, options)) {
        put([item]);
        for (const one of body[item] ?? []) {
          if (one.do === 'break') return;
          await execute(instance, own, one, result, running);
        }
      }
      return;
    }
    case 'numbers':
      return put(Array.from({ length: Number(text) }, (_, number) => String(number)));
    case 'sizes':
      return put((await executeAll(steps)).values.map((value) => String(value.length)));
    case 'chunk':
      return instance.stream('x'.repeat(Number(text)));
    case 'draw': {
      note(key, text);
      const events = readFileSync(fileOf(key, 'events'), 'utf8').split('\n');
      return put([text + events.filter((event) => event === text).length]);
    }
    case 'big':
      return put(['x'.repeat(Number(text))]);
    case 'read':
      return put(instance.state.lines);
    case 'step-id':
      return note(key, `id=${running.id}`);
    case 'try':
      return put(await attempt());
    case 'together':
      return put((await Promise.all(steps.map((one) => executeAll([one])))).flatMap(({ values }) => values));
    case 'detach':
      return void Promise.allSettled([attempt()]).then(() => writeFileSync(fileOf(key, text), ''));
    case 'fallback': {
      const { signal } = instance;
      const fallBack = () => signal.throwIfAborted() ?? executeAll(steps.slice(1));
      return put((await executeAll(steps.slice(0, 1)).catch(fallBack)).values);
    }
    case 'finally':
      return executeAll(steps.slice(0, 1)).finally(() => executeAll(steps.slice(1)));
    case 'ask':
      return put((await methodOf(call)(call.argument)).values ?? []);
    case 'report':
      return note(key, `values=${result.values ?? ''}`);
    case 'sleep':
      return sleep(Number(text), undefined, { signal: instance.signal });
    case 'fail-rich':
      throw new GatewayError(text);
    case 'race':
      return put((await Promise.race(steps.map((one) => executeAll([one])))).values);
    case 'queue':
      return put((await useQueue(key, text, executeInner)).values);
    case 'list':
      return useList(instance, text, put, async () => put((await executeAll(steps)).values));
    case 'write':
      return writeFileSync(join(instance.folder.path, text), '');
    case 'path':
      return put([instance.folder.path]);
    case 'files':
      return put([instance.folder.isNew ? 'new' : 'kept', ...readdirSync(instance.folder.path).sort()]);
    case 'amount':
      return put([String(instance.gpu.amount)]);
    case 'serve': {
      const { arguments: command, ...options } = JSON.parse(text);
      return instance.web.start(command, { cwd: instance.folder?.path, ...options });
    }
    case 'output':
      writeFileSync(fileOf(key, 'output.new'), await instance.web.output());
      return renameSync(fileOf(key, 'output.new'), fileOf(key, 'output'));
    case 'connect': {
      const socket = connect(instance.web.number, '127.0.0.1');
      await once(socket, 'connect');
      socket.destroy();
      return note(key, 'connected');
    }
    case 'listen':
      instance.server = createServer((_, answer) => answer.end(`${key} ${instance.fence}`));
      return once(instance.server.listen(instance.own.number, '127.0.0.1'), 'listening');
    default:
      return own[action](text, call, result);
  }
}

function validateText(value) {
  const fits = typeof value === 'string' && !has(value, 'unfit');
  return fits ? { value } : { issues: [{ message: 'must be a current text' }] };
}

function describeItem(item) {
  if (typeof item === 'string') return item;
  assert(item instanceof limpet.JsonItem && item.error);
  return `json ${item.position} ${JSON.stringify(item.value)}`;
}

/** useList executes the step "list". `put` appends to the values of the result. */
async function useList(instance, description, put, executeInner) {
  const [name, verb, ...words] = description.split(' ');
  const [operation, numbers] = [verb.replace('json-', ''), words.map(Number)];
  const list = verb === operation ? instance[name] : instance[name].orJson();
  put([]);
  switch (operation) {
    case 'append':
      return list.append(words.join(' '));
    case 'fill': {
      const [length, size] = numbers;
      return list.extend(Array.from({ length }, (_, index) => String(list.length + index).padEnd(size, 'x')));
    }
    case 'move':
      list.extend(instance.state.lines);
      instance.state.lines = [];
      return;
    case 'clear':
      return list.clear();
    case 'truncate':
      return list.truncate(...numbers);
    case 'pop':
      return put([(await list.pop()) ?? 'empty']);
    case 'note':
      return note(instance.key, `length=${list.length}`);
    case 'length':
      return put([String(list.length)]);
    case 'each': {
      let count = 0;
      for await (const item of list) {
        put([describeItem(item)]);
        if (++count === 1) await executeInner();
      }
      return;
    }
    default:
      return put((await list[operation](...numbers)).map(describeItem));
  }
}

class Probe extends limpet.Stateful {
  lines = [];

  async load() {
    beginHook(this.key, 'load');
    await hold(this.key, 'load');
    if (this.constructor.isFenced && this.#passesFence()) writeFileSync(this.#file('fence'), String(this.fence));
    if (this.#has('json')) {
      ({ lines: this.lines, last_call: this.lastCall } = JSON.parse(readFileSync(this.#file('json'), 'utf8')));
    }
    await runStepsOfHook(this, 'load');
  }

  async save() {
    beginHook(this.key, 'save');
    await runStepsOfHook(this, 'save');
    const text = JSON.stringify({ lines: this.lines, last_call: this.lastCall });
    if (this.#has('late-save')) {
      rmSync(this.#file('late-save'));
      void this.#writeLate(text);
      throw new Error('the store has not answered');
    }
    if (!this.#write(text)) throw new limpet.NonRetryableError('the store has a higher fence');
    await hold(this.key, 'save');
  }

  close() {
    beginHook(this.key, 'close');
  }

  async run(steps) {
    const result = { lines: this.lines, fence: String(this.fence), inner: [], ...versionOf(this) };
    for (const step of steps) await execute(this, this.#steps, step, result);
    return result;
  }
  saved(steps) {
    return this.run(steps);
  }
  retried(steps) {
    return this.run(steps);
  }
  short(steps) {
    return this.run(steps);
  }
  echo(value) {
    return value;
  }
  number(value) {
    return value;
  }
  reverse({ data }) {
    return { data: Uint8Array.from(bytesOf(data)).reverse() };
  }

  #steps = {
    add: (text) => this.lines.push(text),
    stream: (text) => this.stream(text),
    value: (json) => this.stream(JSON.parse(json)),
    user: () => note(this.key, `user=${limpet.currentCall().user ?? ''}`),
    crash: (text) => Promise.reject(text),
    outlast: () => once(this.signal, 'abort'),
    'run-id': () => this.stream(this.runId),
    'fail-final': (text) => Promise.reject(new limpet.NonRetryableError(text)),
    count: (count) => this.#streamAll(Array.from({ length: Number(count) }, (_, number) => String(number))),
    flood: (count) => this.#streamAll(Array(Number(count)).fill('x'.repeat(2 ** 20))),
    split: (text) => this.#streamAll(text.split('')),
    mark: (name) => writeFileSync(this.#file(name), ''),
    wait: (name) => this.#wait(name, this.signal),
    stall: (name) => this.#wait(name).then(() => this.lines.push('stalled')),
    log: (count) => {
      for (let number = 0; number < Number(count); number++) limpet.log.info('line', number);
    },
    block: (seconds) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000),
    fail: (text) => Promise.reject(new RangeError(text)),
    'fail-once': () => {
      if (this.#has('failed')) return;
      this.#steps.mark('failed');
      throw new RangeError('first attempt');
    },
    refuse: (text) => Promise.reject(new limpet.AppError('sold_out', text)),
    exit: async () => {
      void Promise.reject(new Error('forgotten'));
      setTimeout(() => JSON.parse('{'));
      await sleep(50);
      throw { status: 2 };
    },
    nan: (_text, _call, result) => Object.assign(result, { ratio: Number.NaN }),
    large: (_text, _call, result) => Object.assign(result, { large: 'x'.repeat(5_000_000) }),
    call: async (_, call, result) => Object.assign(result, { inner: (await methodOf(call)(call.argument)).lines }),
    start: (_, call) => methodOf(call).start(call.argument),
    'start-wait': async (_, call) => (await methodOf(call).start(call.argument)).result(),
    later: (name, call) => void this.#later(name, call),
  };

  #passesFence() {
    return !this.#has('fence') || Number(readFileSync(this.#file('fence'), 'utf8')) <= this.fence;
  }
  #write(text) {
    if (!this.#passesFence()) return false;
    writeFileSync(this.#file('new'), text);
    renameSync(this.#file('new'), this.#file('json'));
    return true;
  }
  async #writeLate(text) {
    await this.#wait('deliver');
    this.#write(text);
    this.#steps.mark('delivered');
  }
  async #later(name, call) {
    await this.#wait(name);
    await this.stream('late');
    await methodOf(call)(call.argument);
    this.#steps.mark('later-done');
  }
  async #streamAll(chunks) {
    for (const chunk of chunks) await this.stream(chunk);
  }
  #wait(name, signal) {
    return waitForFile(this.key, name, signal);
  }
  #has(name) {
    return has(this.key, name);
  }
  #file(name) {
    return fileOf(this.key, name);
  }
}

class FencedProbe extends Probe {
  static isFenced = true;
}

const constant = ['start'];

class StoredProbe extends limpet.Stored {
  async load() {
    writeFileSync(fileOf(this.key, 'seen'), JSON.stringify(this.state.lines));
    beginHook(this.key, 'load');
    await hold(this.key, 'load');
    await runStepsOfHook(this, 'load');
  }
  rollback() {
    writeFileSync(fileOf(this.key, 'seen'), JSON.stringify(this.state.lines));
    beginHook(this.key, 'rollback');
    return runStepsOfHook(this, 'rollback');
  }
  async close() {
    await runStepsOfHook(this, 'close');
    beginHook(this.key, 'close');
  }

  async run(steps) {
    const result = {};
    for (const step of steps) await execute(this, this.#steps, step, result);
    return { lines: this.state.lines, ...result, ...versionOf(this) };
  }
  retried(steps) {
    return this.run(steps);
  }
  short(steps) {
    return this.run(steps);
  }
  paused(steps) {
    return this.run(steps);
  }
  hasty(steps) {
    return this.run(steps);
  }
  camelCase(steps) {
    return this.run(steps);
  }

  #steps = {
    add: (text) => this.state.lines.push(text),
    stream: (text) => this.stream(text),
    value: (json) => this.stream(JSON.parse(json)),
    grow: (count) => this.state.lines.push('x'.repeat(Number(count))),
    edit: (text) => this.state.lines.fill(text, 0, 1),
    remove: (index) => this.state.lines.splice(Number(index), 1),
    blob: (hex) => {
      const [blobs, blob] = [this.state.typescript_blobs, Buffer.from(hex, 'hex')];
      blobs.push(blobs.length % 2 ? new Uint8Array(blob) : blob);
    },
    invert: (index) => {
      const blob = this.state.typescript_blobs[index];
      blob.set(blob.map((byte) => 255 - byte));
    },
    blobs: (_text, _call, result) => {
      result.blobs = this.state.typescript_blobs.map((blob) => Buffer.from(blob).toString('hex'));
    },
    own: (text) => {
      this.state.typescript = Number(text);
      this.state.nested.typescript = text;
    },
    note: (text) => note(this.key, text),
    mark: (name) => writeFileSync(fileOf(this.key, name), ''),
    wait: (name) => waitForFile(this.key, name, this.signal),
    crash: (text) => Promise.reject(text),
    outlast: () => once(this.signal, 'abort'),
    include: (name) => runStepsOfHook(this, name),
    refuse: (text) => Promise.reject(new limpet.AppError('sold_out', text)),
    fail: (text) => Promise.reject(new RangeError(text)),
    'fail-once': () => {
      if (existsSync(fileOf(this.key, 'failed'))) return;
      this.#steps.mark('failed');
      throw new RangeError('first attempt');
    },
    call: (_, call) => methodOf(call)(call.argument),
    start: (_, call) => methodOf(call).start(call.argument),
    timer: (text, call) => {
      const [timer, after] = text.split(' ');
      this.timer(timer, { after })[call.method](call.argument);
    },
    'timer-at': (text, call) => {
      const [timer, date] = text.split(' ');
      this.timer(timer, { at: new Date(date) })[call.method](call.argument);
    },
    constant: () => Object.assign(this.state, { lines: constant }),
    twice: () => Object.assign(this.state, { other: this.state.lines }),
    charge: (_, call) => {
      note(this.key, `id=${limpet.currentCall().id}`);
      return methodOf({ ...call, idempotency_key: limpet.currentCall().id })(call.argument);
    },
    'retry-after': (seconds) => Promise.reject(new limpet.RetryAfterError('not yet', { after: `${seconds}s` })),
    unordered: (_, call) => {
      const names = [...'abcdefgh'].sort(() => Math.random() - 0.5);
      return methodOf(call)([{ do: 'add', text: 'once', tags: Object.fromEntries(names.map((tag) => [tag, true])) }]);
    },
    'cancel-timer': (timer) => this.cancelTimer(timer),
    destroy: () => this.destroy(),
    publish: (json) => this.publish(JSON.parse(json)),
    cursor: (_text, _call, result) => Object.assign(result, { cursor: this.cursor }),
    user: () => note(this.key, `user=${limpet.currentCall().user ?? ''}`),
  };
}

/** The methods accept steps of any form, also from tickets. */
const input = { '~standard': { validate: (value) => ({ value }) } };

const storedOptions = {
  state: { lines: [], typescript: 0, nested: { typescript: '' }, typescript_blobs: [] },
  keep: '30d',
  idle: '2h',
  age: '3d',
  methods: {
    run: { input },
    retried: { input, retries: 1 },
    short: { input, timeout: '1s' },
    paused: { input, retries: 2, backoff: '2s' },
    hasty: { input, startTimeout: '1s' },
    camelCase: { input },
  },
};

const validate = (value) => (Number.isInteger(value) ? { value } : { issues: [{ message: 'must be a number' }] });
const methods = {
  run: { input },
  saved: { input, save: true },
  retried: { input, retries: 1 },
  short: { input, timeout: '1s' },
  echo: { input },
  reverse: { input },
  number: { input: { '~standard': { validate } } },
};
const classes = new Map();

/** bareClass returns a stored class without hooks, and its options. */
function bareClass(name) {
  class Bare extends limpet.Stored {
    #calls = 0;
    run(steps) {
      this.#calls++;
      this.state.lines.push(...steps.map(({ text }) => `${text}:${this.#calls}`));
      return { lines: this.state.lines };
    }
  }
  return [Bare, { name, state: { lines: [] }, methods: { run: { input } } }];
}

/** liveClass returns the class and the options with the methods peek and once. */
function liveClass(Base, options) {
  const hasLists = Base === StoredProbe;
  class Live extends Base {
    static isLive = true;
    constructor() {
      super();
      if (!hasLists) return;
      this.lines = new limpet.StoredList();
      this.notes = new limpet.StoredList();
      this.checked = new limpet.StoredList();
    }
    peek(steps) {
      return this.run(steps);
    }
    once(steps) {
      return this.run(steps);
    }
  }
  const hasOptions = !process.env.WITHOUT_OPTIONS;
  const methods = { ...options.methods, peek: { input, shared: hasOptions }, once: { input, atMostOnce: hasOptions } };
  if (mode === 'worker' && process.env.WITHOUT_ONCE) {
    delete Live.prototype.once;
    delete methods.once;
  }
  const noEvict = options.name.includes('noevict') && { evict: false, maxKeys: 1 };
  const keeps = options.name.includes('keeps') && { onStop: 'keep_until_idle', idle: '3s' };
  const lists = hasLists && { lists: { checked: { '~standard': { validate: validateText } } } };
  return [Live, { ...options, methods, version, maxKeys: 3, ...noEvict, ...keeps, ...lists }];
}

/** guardedClass returns the class and the options with the method ring. */
function guardedClass(Base, options) {
  class Guarded extends Base {
    ring(steps) {
      return this.run(steps);
    }
  }
  return [Guarded, { ...options, methods: { ...options.methods, ring: { timerOnly: !process.env.WITHOUT_OPTIONS } } }];
}

function withFolder(Base) {
  return class extends Base {
    folder = new limpet.Folder({ sticky: 'SOFT' });
  };
}

function withPorts(Base, address) {
  return class extends Base {
    web = new limpet.Port({ address });
    own = new limpet.Port();
    close() {
      this.server?.close();
      return super.close();
    }
  };
}

function readAmount(key) {
  writeFileSync(fileOf(key, 'asked'), '');
  if (!has(key, 'amount')) throw new RangeError('no size');
  return Number(readFileSync(fileOf(key, 'amount'), 'utf8'));
}

/** sizedClass returns the class and the options with the resource gpu. */
function sizedClass(Base, options) {
  class Sized extends Base {
    gpu = new limpet.Resource(options.state ? 14 : readAmount);
  }
  return [Sized, options.state ? options : { ...options, maxKeys: 10 }];
}

function declare(name) {
  if (classes.has(name)) return classes.get(name);
  const [type, options] =
    name.startsWith('stored') && !process.env.NOT_STORED
      ? [StoredProbe, { name, record: !name.includes('unrecorded'), ...storedOptions }]
      : isFenced(name)
        ? [FencedProbe, { name, maxKeys: 3, methods, saves: 'onLeave', fenced: true }]
        : [Probe, { name, maxKeys: 3, methods, saves: 'onLeave' }];
  // Callers know all methods.
  const hasLiveMethods = mode === 'caller' || isLive(name);
  let declared = hasLiveMethods ? liveClass(type, options) : [type, options];
  if (name.includes('folder')) declared[0] = withFolder(declared[0]);
  if (name.includes('ports')) declared[0] = withPorts(declared[0], name.includes('public') ? 'public' : undefined);
  if (name.includes('portsidle')) declared[1].idle = '2s';
  if (name.includes('sized')) declared = sizedClass(...declared);
  if (name.includes('bare')) declared = bareClass(name);
  classes.set(name, app.stateful(...(name.includes('guarded') ? guardedClass(...declared) : declared)));
  return classes.get(name);
}

function methodOf({ class: name, key, method, release, metadata, idempotency_key: idempotencyKey }) {
  return declare(name).key(key, { release, metadata, ...(idempotencyKey && { idempotencyKey }) })[method];
}

const calls = new Map();
const watchers = new Map();

function remember(call, key) {
  calls.set(call.runId, { call, key });
  return call.runId;
}

const operations = {
  call: (request) => methodOf(request)(request.argument),
  many: (request) => Promise.all(request.calls.map(operations.call)),
  async reverse(request) {
    const { data } = await methodOf(request)({ data: Uint8Array.from(Buffer.from(request.argument, 'hex')) });
    return bytesOf(data).toString('hex');
  },
  state: async (request) => (await declare(request.class).readState(request.key)) ?? null,
  async list({ class: type, key, name, start, limit, or_json: orJson }) {
    const page = await declare(type).readList(key, name, { start, limit, ...(orJson && { orJson }) });
    return { ...page, items: page.items.map(describeItem) };
  },
  async calls({ class: name, key }) {
    return (await declare(name).listCalls(key)).map(({ runId, method, isRunning, user = '', argument, created }) => {
      return { run_id: runId, method, is_running: isRunning, user, argument, created: created / 1000 };
    });
  },
  delete: (request) => declare(request.class).deleteKey(request.key),
  keys: ({ class: name, prefix, after, limit }) => declare(name).listKeys({ prefix, after, limit }),
  async watch({ id, class: name, key, after, with_calls: calls }) {
    watchers.set(id, await declare(name).watch(key, { after, calls }));
    return id;
  },
  async next({ watcher }) {
    const { runId, ...update } = (await watchers.get(watcher).next()).value;
    const defaults = { value: null, cursor: '', method: '', text: '', missing: 0, status: '', dropped: false };
    return { ...defaults, run_id: runId ?? '', ...update };
  },
  unwatch: ({ watcher }) => watchers.get(watcher).close(),
  ticket({ class: name, key, user, methods, watch, ports, ttl, ...request }) {
    const limits = { requestsPerSecond: request.requests_per_second, maxArgumentBytes: request.max_argument_bytes };
    return declare(name).createTicket(key, { user, methods, watch, ttl, ...limits, ...(ports && { ports }) });
  },
  url: ({ class: name, key, port, user }) => declare(name).createUrl(key, port, { user }),
  nan: (request) => methodOf(request)({ ratio: Number.NaN }),
  start: async (request) => remember(await methodOf(request).start(request.argument), request.key),
  async attach(request) {
    const options = request.latest_attempt ? [{ latestAttempt: true }] : [];
    return remember(await methodOf(request).attach(request.run, ...options), request.key);
  },
  result: ({ run }) => calls.get(run).call.result(),
  async instance({ run }) {
    const instance = await calls.get(run).call.instance();
    return instance ? { id: instance.id, is_new: instance.isNew } : null;
  },
  cancel: ({ run }) => calls.get(run).call.cancel(),
  async stream({ run }) {
    const { call, key } = calls.get(run);
    const chunks = [];
    for await (const chunk of call) {
      if (chunks.length === 0) writeFileSync(fileOf(key, 'read'), '');
      if (chunk.dropped) chunks.push({ dropped: true, text: chunk.text });
      else chunks.push(chunk.restart ? null : 'value' in chunk ? { value: chunk.value } : chunk.text);
    }
    return chunks;
  },
};

let cluster;
const keyOf = (request) => [declare(request.class), request.key];

/** The operations in tests/libraries/contract/fake_bed.py. */
const fakeOperations = {
  // The earlier fake isn't stopped, because that would wait for its unfinished calls.
  async begin() {
    cluster = new (await import('limpet/testing')).FakeCluster(app);
  },
  stop: () => cluster.stop(),
  kill: () => cluster.killWorker(),
  kill_after_step: ({ name, count, stored }) => cluster.killWorkerAfterStep(name || undefined, { count, stored }),
  repeat: async (request) => cluster.repeat(await methodOf(request).start(request.argument)),
  release: (request) => cluster.release(...keyOf(request)),
  call_as: (request) => cluster.asUser(request.user, ...keyOf(request))[request.method](request.argument),
  advance: ({ duration }) => cluster.advance(duration),
  now: () => cluster.now / 1000,
  timers(request) {
    const timers = Object.entries(cluster.timers(...keyOf(request)));
    return Object.fromEntries(
      timers.map(([name, { due, error, ...timer }]) => [name, { ...timer, due: due / 1000, problem: error?.reason }]),
    );
  },
  set_state: (request) => cluster.setState(...keyOf(request), request.argument),
  remove: (request) => cluster.delete(...keyOf(request)),
};

function describe(error) {
  if (!(error instanceof limpet.CallError)) return { kind: 'other', reason: error.message, type: error.name };
  return { kind: 'call', reason: error.reason, status: error.status, code: error.code };
}

const [mode, name, drainSeconds] = process.argv.slice(2);
if (mode === 'worker') {
  const slots = isLive(name) ? 2 : undefined;
  const classes = name.split(',').map(declare);
  const gpu = process.env.GPU && { slots: 1, resources: { gpu: Number(process.env.GPU) } };
  await app.worker('probe', { classes, slots, drainTimeout: `${drainSeconds}s`, ...gpu }).start();
} else {
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    void Promise.resolve(request)
      .then(operations[request.op] ?? fakeOperations[request.op])
      .finally(() => cluster?.errors.splice(0).map((error) => console.error(error)))
      .then(
        (value) => ({ value }),
        (error) => ({ error: describe(error) }),
      )
      .then((outcome) => process.stdout.write(`${JSON.stringify({ id: request.id, ...outcome })}\n`));
  }
  if (mode === 'fake') process.exit(); // unfinished calls keep the process alive
}
