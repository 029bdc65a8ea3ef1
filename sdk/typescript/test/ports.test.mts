// The declaration of ports, their life around load and close, and the companion's lines. The contract has the ordinary cases.
import assert from 'node:assert/strict';
import { realpathSync } from 'node:fs';
import { createServer, type Server } from 'node:http';
import { tmpdir } from 'node:os';
import { type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { App, Folder, NonRetryableError, Port, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { keepAlive, untilAborted } from '../dist/base/waiting.js';
import { workerClassOf } from '../dist/cluster/workflows.js';
import { define } from '../dist/declare.js';
import { Instances } from '../dist/instances/instances.js';
import type { PortRequest } from '../dist/scope.js';
import { findDeclarations } from '../dist/trial.js';
import { playCompanions, setVariable, startLink } from './played-companion.mjs';
import type { Loose } from './scripted.mjs';
import { Gate, settle, waitFor } from './support.mjs';

const serverProgram = [process.execPath, fileURLToPath(new URL('programs/server.mjs', import.meta.url))];
const ada = { user: 'ada' };

function startFake(t: TestContext): [App, FakeCluster] {
  const app = new App();
  const cluster = new FakeCluster(app);
  t.after(() => cluster.stop());
  return [app, cluster];
}

async function ask(url: string): Promise<Loose> {
  return (await fetch(url, { headers: { connection: 'close' } })).json();
}

function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

test('a class with a port registers a method for loading, which callers neither see nor declare', () => {
  class Base extends Stored<object> {
    web = new Port();
  }
  class Site extends Base {}
  const definition = define(Site, { state: {}, keep: '1h' });
  const declared = findDeclarations(definition);
  const { name, timeoutSeconds } = declared.loadMethod ?? assert.fail();
  assert.deepEqual([definition.methods, name, timeoutSeconds], [[], 'limpet-load', 600]);
  assert.deepEqual(workerClassOf('site', definition, declared)?.ports, { keepMs: 3_600_000 });
  assert.deepEqual(new App().stateful(Site, { state: {} }).key('k'), {});
  class Own extends Stateful {
    'Limpet-Load'() {}
  }
  assert.equal(define(Own, {}).methods.length, 1);
  class OwnWithPort extends Own {
    web = new Port();
  }
  assert.throws(() => findDeclarations(define(OwnWithPort, {})), /reserved/);
});

test('a mistake in the declaration of a port fails the load', async (t) => {
  const [app] = startFake(t);
  const outside = () => new Port();
  class Base extends Stateful {
    look() {}
  }
  class Late extends Base {
    name = this.key;
    web = outside();
  }
  class Private extends Base {
    #web = new Port();
    override load() {
      return this.#web.number;
    }
  }
  class Early extends Base {
    web = new Port();
    copy = this.web.number;
  }
  class Twice extends Base {
    web = new Port();
    alias = this.web;
  }
  class Named extends Base {
    $web = new Port();
  }
  class Many extends Base {
    web = new Port();
    more = Object.assign(this, Object.fromEntries([...'abcdefgh'].map((name) => [name, outside()]))) && 0;
  }
  class Patient extends Base {
    web = new Port({ grace: '1h1s' });
  }
  class Addressed extends Base {
    web = new Port({ address: 'Public' as Loose });
  }
  class Replaced extends Base {
    web = new Port();
    override load() {
      this.web = outside();
    }
  }
  for (const [type, problem] of [
    [Late, /Late.web.*has no key.*web = new Port\(\)/],
    [Private, /public field/],
    [Early, /use it in load/],
    [Twice, /Twice.alias is also in another field/],
    [Named, /needs another name/],
    [Many, /9 ports, but the limit is 8/],
    [Patient, /grace is '1h1s'.*from 0s to 1h/],
    [Addressed, /address is 'Public'.*'local' or 'public'/],
    [Replaced, /can't be replaced/],
  ] as const) {
    await assert.rejects(app.stateful<Base>(type).key('k').look(), problem);
  }
});

class Site extends Stateful {
  web = new Port();
  override load() {
    return this.web.start([...serverProgram, this.key]);
  }
  start([args, options]: Loose) {
    return this.web.start(args, options);
  }
}

test('bad commands, URLs and tickets name the field and the value', async (t) => {
  const [app] = startFake(t);
  const sites = app.stateful(Site);
  const before = await ask(await sites.createUrl('k', 'web', ada));
  for (const [args, options, problem] of [
    ['node app.js', {}, /start of Site.web: the command is 'node app.js'/],
    [[], {}, /the command is \[\]/],
    [['node', 80], {}, /argument 1 is 80/],
    [['node', 'a\0'], {}, /argument 1/],
    [['node'], { cwd: '' }, /cwd is ''/],
    [['node'], { env: { A: 1 } }, /env.A is a number/],
    [['node'], { env: { 'A=': '' } }, /a name in env is 'A='/],
    [['node'], { wait: 0 }, /wait is 0.*true or false/],
    [['node'], { shell: true }, /unknown option shell/],
  ] as const) {
    await assert.rejects(sites.key('k').start([args, options]), problem);
  }
  assert.equal(isAlive(before.pid), true);
  const loose: Loose = sites;
  await assert.rejects(loose.createUrl('k', 'api', ada), /port is 'api': must be one of web/);
  await assert.rejects(loose.createUrl('k', 'a-b', ada), /port is 'a-b'.*letters/);
  await assert.rejects(loose.createUrl('..', 'web', ada), /key is '..'/);
  await assert.rejects(loose.createUrl('k', 'web', {}), /user is undefined/);
  await assert.rejects(loose.createUrl('k', 'web', { ...ada, ttl: '8d' }), /ttl is '8d'.*7d/);
  await assert.rejects(loose.createTicket('k', { ...ada, ports: [''] }), /a name in ports is ''/);
  await assert.rejects(loose.createTicket('k', { ...ada, ports: [...'abcdefghi'] }), /at most 8/);
  const [, claims = ''] = (await sites.createTicket('k', { ...ada, ports: ['web', 'web'] })).split('.');
  assert.deepEqual(JSON.parse(Buffer.from(claims, 'base64url').toString()).ports, ['web']);
});

test("the fake's process gets a small environment, and ends with its successor and its instance", async (t) => {
  setVariable(t, 'SECRET', 'x');
  const [app, cluster] = startFake(t);
  const sites = app.stateful(Site);
  const url = await sites.createUrl('k', 'web', ada);
  const first = await ask(url);
  assert.deepEqual([first.args, first.env.SECRET, first.env.PATH], [['k'], undefined, process.env.PATH]);
  await sites.key('k').start([serverProgram, { cwd: tmpdir(), env: { A: '', PORT: '1' } }]);
  const second = await ask(url);
  assert.deepEqual([isAlive(first.pid), second.cwd, second.env.A], [false, realpathSync(tmpdir()), '']);
  await cluster.release(sites, 'k');
  assert.equal(isAlive(second.pid), false);
  const third = await ask(await sites.createUrl('k', 'web', ada));
  cluster.killWorker();
  await waitFor('the end of the process', () => !isAlive(third.pid));
});

test('a start in the fake fails with the last output, and a cancellation ends it', async (t) => {
  const [app] = startFake(t);
  const { start } = app.stateful(Site).key('k');
  const script = (code: string) => [[process.execPath, '-e', code]];
  await assert.rejects(start(script('console.error("no model"); process.exit(3)')), /no model.*status 3/s);
  await assert.rejects(start([['no-such-program']]), /can't run no-such-program/);
  const silent = await start.start(script('setInterval(() => {}, 1000)'));
  await settle();
  await silent.cancel();
  await start([serverProgram]); // it would wait for the cancelled method
});

test('an instance can listen itself, and can create its own URL', async (t) => {
  const [app] = startFake(t);
  class Base extends Stored<object> {
    web = new Port();
  }
  class Page extends Base {
    override web = new Port({ grace: '0s' });
    #server: Server | undefined;
    override load() {
      this.#server = createServer((_, response) => response.end(JSON.stringify(this.key)));
      this.#server.listen(this.web.number, '127.0.0.1');
    }
    override close() {
      this.#server?.close();
    }
    link(): Promise<string> {
      return pages.createUrl(this.key, 'web', ada);
    }
  }
  const pages = app.stateful(Page, { state: {} });
  assert.equal(await ask(await pages.key('k').link()), 'k');
});

/** scriptedWorker records the events of a class with a folder and a port. The script has the outcome of an event's first time. */
function scriptedWorker(script: Record<string, () => unknown> = {}) {
  const events: string[] = [];
  const reach = async (event: string) => {
    events.push(event);
    const action = script[event];
    delete script[event];
    await action?.();
    return true;
  };
  class Thing extends Stored<{ edits: number }> {
    folder = new Folder({ sticky: 'HARD' });
    web = new Port({ grace: '5s' });
    override async load() {
      await reach('load');
      await this.web.start(['in-load']);
    }
    override save() {
      return reach('save');
    }
    override close() {
      return reach('close');
    }
    async restart() {
      await reach('restart');
      await this.web.start(['in-method']);
    }
    edit() {
      this.state.edits++;
    }
    peek() {
      return reach('peek');
    }
  }
  const definition = define(Thing, { state: { edits: 0 }, saves: 'onLeave', methods: { peek: { shared: true } } });
  const instances = new Instances(definition, { warn() {}, error() {} }, async (keys) => [...keys]);
  const requests: PortRequest[] = [];
  const serverless = new Set<PortRequest | undefined>();
  const loseServer = () => serverless.add(requests.at(-1));
  const drainTimes: number[] = [];
  const folder = { path: '/k', isNew: true, markLoaded: () => reach('mark'), close: () => events.push('unlock') };
  const taskWith = (fence: number, { signal } = new AbortController()): Loose => ({
    key: 'k',
    fence,
    runId: 'run',
    signal,
    store: { version: '', cursor: 'c.0', attach: async () => {} },
    renewFence: async () => fence + 1,
    folders: { open: async () => folder },
    openPorts(request: PortRequest) {
      requests.push(request);
      return {
        hasLostServer: () => serverless.has(request),
        noteCallEnd() {},
        numbers: reach(`open ${request.fence}`).then(() => ({ web: 20_417 })),
        start: (_: string, command: Loose, _wait: boolean, signals: AbortSignal[]) =>
          untilAborted(reach(command.arguments[0]), signals),
        admit: () => reach('admit'),
        drain: (ms: number) => drainTimes.push(ms) && reach('drain'),
        close: () => reach('end'),
      };
    },
  });
  const call = (name: string, fence = 1, controller?: AbortController) => {
    const method =
      definition.methods.find((one) => one.name === name) ?? instances.declared.loadMethod ?? assert.fail();
    return instances.call(method, {}, taskWith(fence, controller)).catch((error: Error) => error);
  };
  const free = (controller?: AbortController) => instances.free(taskWith(1, controller)).catch(() => {});
  return { events, instances, requests, drainTimes, call, free, loseServer };
}

const loading = (fence: number) => [`open ${fence}`, 'load', 'in-load', 'mark', 'admit'];
const ending = ['close', 'end', 'unlock'];
const never = () => new Promise(() => {});

test('a free run drains before the hooks, and unlocks the folder after the processes have ended', async () => {
  const ended = new Gate();
  const { events, requests, drainTimes, call, free } = scriptedWorker({ end: () => ended.opened });
  await call('load');
  await call('load');
  assert.deepEqual(events.splice(0), loading(1));
  assert.deepEqual([requests[0]?.folder?.path, requests[0]?.ports[0]?.graceMs], ['/k', 5000]);
  let isFree = false;
  const freeing = free().then(() => (isFree = true));
  await settle();
  assert.deepEqual([events.splice(0), isFree, drainTimes], [['drain', 'save', 'close', 'end'], false, [300_000]]);
  ended.open();
  await freeing;
  assert.deepEqual(events, ['unlock']);
});

test("a drain leaves half of a stopping worker's time, and a dead companion doesn't prevent the save", async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { events, instances, drainTimes, call, free } = scriptedWorker({ drain: never });
  await call('load');
  instances.beginStop(performance.now() + 30_000);
  void free();
  await settle();
  t.mock.timers.tick(6000);
  await settle();
  assert.deepEqual(events.slice(-5), ['drain', 'save', ...ending]);
  assert.ok((drainTimes[0] as number) <= 15_000);
});

test('a key that stays after its free run was cancelled admits requests again', async () => {
  const controller = new AbortController();
  const { events, call, free } = scriptedWorker({ drain: () => controller.abort() ?? never() });
  await call('load');
  await free(controller);
  await call('load');
  assert.deepEqual(events, [...loading(1), 'drain', 'admit']);
});

test('every other end of an instance cuts its connections before close, without a wait', async () => {
  const fail = () => Promise.reject(new Error('no'));
  for (const failing of loading(1).slice(0, -1)) {
    const { events, instances, call } = scriptedWorker({ [failing]: fail, close: fail });
    assert.match(String(await call('load')), /: no$/);
    assert.deepEqual([events.slice(events.indexOf(failing) + 1), instances.size], [ending, 0]);
  }
  for (const [end, expected] of [
    [(worker: Loose) => worker.call('load', 5), ['drain', ...ending, ...loading(5)]],
    [(worker: Loose) => worker.instances.closeLeftoversQuietly(), ['drain', ...ending]],
    [(worker: Loose) => worker.instances.closeAll(), ['drain', ...ending]],
    [
      (worker: Loose) => worker.requests[0].onLost() ?? worker.call('load'),
      ['save', 'drain', ...ending, ...loading(2)],
    ],
  ] as const) {
    const worker = scriptedWorker();
    await worker.call('load');
    await end(worker);
    assert.deepEqual([worker.events, worker.drainTimes], [[...loading(1), ...expected], [0]]);
  }
});

const reloading = ['save', 'drain', ...ending, ...loading(2)];

test('a reload waits for the running call, but a shared call beside that call does not', async () => {
  const returns = new Gate();
  const { events, call, loseServer } = scriptedWorker({ 'in-method': () => returns.opened });
  void call('restart');
  await settle();
  loseServer();
  const next = call('load');
  await call('peek');
  assert.deepEqual(events.splice(0), [...loading(1), 'restart', 'in-method', 'peek']);
  returns.open();
  await next;
  assert.deepEqual(events, reloading);
});

test('a shared call reloads an instance that has lost its server, and others wait for that', async () => {
  const saved = new Gate();
  const { events, call, loseServer } = scriptedWorker({ save: () => saved.opened });
  await call('load');
  loseServer();
  const first = call('peek');
  await settle();
  const second = call('peek');
  await settle();
  saved.open();
  await Promise.all([first, second]);
  assert.deepEqual(events, [...loading(1), ...reloading, 'peek', 'peek']);
});

test('a shared call from before the latest commit causes no reload, which would miss that commit', async () => {
  const { events, call, loseServer } = scriptedWorker();
  await call('edit');
  loseServer();
  await call('peek'); // all scripted tasks name the first version
  assert.deepEqual(events, [...loading(1), 'peek']);
});

test('a failed save delays a reload, unless it gives up', async () => {
  for (const [name, error, expected] of [
    ['load', new Error('down'), ['save']],
    ['restart', new Error('down'), ['save', 'restart', 'in-method']],
    ['peek', new Error('down'), ['save', 'peek']],
    ['load', new NonRetryableError('the server had the data'), reloading],
  ] as const) {
    const { events, instances, call, loseServer } = scriptedWorker({ save: () => Promise.reject(error) });
    await call('load');
    events.length = 0;
    loseServer();
    const hasFailed = (await call(name)) instanceof Error;
    const givesUp = expected === reloading;
    assert.deepEqual([events.splice(0), hasFailed, instances.unsaved], [expected, expected.length === 1, +givesUp]);
    await call('load');
    assert.deepEqual(events, givesUp ? [] : reloading);
  }
});

test("a call's end cancels a start in its method, but not in its load", async () => {
  const listens = new Gate();
  const { events, call } = scriptedWorker({ 'in-load': () => listens.opened, 'in-method': never });
  const abortDuring = async (name: 'load' | 'restart') => {
    const controller = new AbortController();
    const calling = call(name, 1, controller);
    await settle();
    controller.abort(new Error('timeout'));
    listens.open();
    assert.equal(await calling, controller.signal.reason);
  };
  await abortDuring('load');
  await abortDuring('restart');
  assert.deepEqual(events, [...loading(1), 'restart', 'in-method']);
});

test('a cancelled method leaves the running server alone', async () => {
  const controller = new AbortController();
  const { events, call } = scriptedWorker({ restart: () => controller.abort() });
  await call('restart', 1, controller);
  assert.deepEqual(events, [...loading(1), 'restart']);
});

test('a server that never listens delays neither a sweep nor a stop', async () => {
  for (const end of ['closeLeftoversQuietly', 'closeAll'] as const) {
    const { events, instances, call } = scriptedWorker({ 'in-load': never });
    const calling = call('load');
    await settle();
    await instances[end]();
    assert.match(String(await calling), /the start of the port 'web' is cancelled/);
    assert.deepEqual(events.slice(-3), ending);
  }
});

const jobs = { workerName: 'w', watchesWorker: false, portClass: 'Site' };

for (const [script, problem] of [
  ['exit 3', /w can't serve the ports of Site: ports need `limpet companion`, but .* status 3/],
] as const) {
  test(`a worker without a companion for its ports says why: ${script}`, async (t) => {
    const [link] = startLink(t, jobs, () => `#!/bin/sh\n${script}\n`);
    await assert.rejects(keepAlive(link.checkCompanion()), problem);
  });
}

test('the next companion gets the numbers, the commands and the unanswered lines', async (t) => {
  const { link, accept } = playCompanions(t, jobs);
  let companion = await accept();
  const first = await companion.read();
  assert.deepEqual([first.has_ports, first.disk_only, first.disk], [true, true, undefined]);
  companion.write({ name: 'n', resume: 'r', ports: true });
  await link.checkCompanion();
  const restart = async () => {
    companion.end();
    companion = await accept();
    return (await companion.read()).instances;
  };
  const lost = new Gate();
  const open = async (key: string) => {
    const specs = ['web', 'api'].map((name) => ({ name, graceMs: 5, address: 'public' as const }));
    const ports = link.ports.open('s', key, { fence: 7, folder: { id: 99 } as Loose, ports: specs, onLost: lost.open });
    return [ports, (await companion.read()).open_ports] as const;
  };
  const command = { arguments: ['a'], cwd: '/', env: {} };

  const [ports, opened] = await open('k');
  const [web, api] = [
    { name: 'web', grace_ms: 5, address: 'public' },
    { name: 'api', grace_ms: 5, address: 'public' },
  ];
  assert.deepEqual(opened, { id: opened.id, space: 's', key: 'k', fence: 7, folder: 99, ports: [web, api] });
  companion.write({ answer: { id: opened.id, numbers: { web: 1, api: 2 } } });
  assert.deepEqual(await ports.numbers, { web: 1, api: 2 });
  const starting = ports.start('web', command, true, []);
  companion.write({ answer: { id: (await companion.read()).start.id } });
  await starting;
  const controller = new AbortController();
  const cancelled = ports.start('api', command, true, [controller.signal]);
  const { start } = await companion.read();
  controller.abort();
  await assert.rejects(cancelled, { name: 'AbortError' });
  assert.deepEqual(await companion.read(), { cancel_start: start.id });
  void ports.drain(9);
  await ports.admit();
  assert.deepEqual(
    [(await companion.read()).drain_ports.timeout_ms, await companion.read()],
    [9, { ports_ready: opened.id }],
  );
  const [waiting, unanswered] = await open('other');

  const restored = {
    ...opened,
    is_ready: true,
    ports: [
      { ...web, number: 1, start: { ...command, in_load: true } },
      { ...api, number: 2, start: { ...command, in_load: false } },
    ],
  };
  assert.deepEqual([await restart(), await companion.read()], [[restored], { open_ports: unanswered }]);
  const failing = assert.rejects(waiting.numbers, /closed/);
  const closing = waiting.close();
  const closeLine = await companion.read();

  assert.deepEqual([await restart(), await companion.read()], [[restored], closeLine]);
  companion.write({ answer: { id: closeLine.close_ports.id } });
  for (const wait of [false, true]) {
    const refused = assert.rejects(ports.start('web', command, wait, []), /broken/);
    const line = (await companion.read()).start;
    assert.deepEqual([line.no_wait, line.in_load], [!wait, false]);
    companion.write({ answer: { id: line.id, error: 'broken' } });
    await refused;
  }
  ports.noteCallEnd();
  assert.deepEqual(await companion.read(), { call_ended: opened.id });
  companion.write({ ended: opened.id });
  await waitFor('the end of the server', ports.hasLostServer);
  const output = ports.readOutput('web');
  const outputLine = await companion.read();
  const [{ is_ready: isReady, ports: latest }] = await restart();
  assert.deepEqual([isReady, latest[0].start], [false, { ...command, in_load: false }]);
  assert.deepEqual(await companion.read(), outputLine);
  companion.write({ answer: { id: outputLine.port_output.id, output: 'crashed\n' } });
  assert.equal(await output, 'crashed\n');
  companion.write({ lost: opened.id });
  await Promise.all([closing, failing, lost.opened]);

  assert.deepEqual(await restart(), []);
  const stopping = link.close(); // it closes the ports of instances whose methods haven't returned
  companion.write({ answer: { id: (await companion.read()).close_ports.id } });
  assert.deepEqual(await companion.read(), { stop: true });
  companion.end();
  await stopping;
});
