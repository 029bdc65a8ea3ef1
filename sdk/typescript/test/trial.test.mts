// The one construction of each class at a worker's start. The tests of folders, ports and resources have their own cases.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { EventEmitter } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { buildSync } from 'esbuild';
import { App, Folder, Port, Resource, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { Target } from '../dist/cluster/target.js';
import { define } from '../dist/declare.js';
import { findDeclarations } from '../dist/trial.js';
import { settings } from './played-companion.mjs';
import { waitFor } from './support.mjs';

const pathOf = (program: string) => fileURLToPath(new URL(`programs/${program}`, import.meta.url));
const env = { ...process.env, SETTINGS: JSON.stringify(settings) };
const runNode = async (file: string) => (await promisify(execFile)(process.execPath, [file], { env })).stdout.trim();

test('a worker constructs each class once, without hooks, and a caller constructs nothing', () => {
  const ran: string[] = [];
  class Room extends Stateful {
    field = ran.push('constructor');
    override load() {
      ran.push('load');
    }
    override close() {
      ran.push('close');
    }
    visit() {}
  }
  const app = Object.assign(new App(), { target: new Target({ settings }) });
  app.stateful(Room).key('k');
  assert.deepEqual(ran, []);
  app.worker('w');
  assert.deepEqual(ran, ['constructor']);
});

test('a worker refuses a class without a method and without a port', () => {
  assert.throws(() => findDeclarations(define(class Empty extends Stateful {}, {})), /Empty has no method/);
});

test("options in variables and fields from functions count, but another library's classes don't", () => {
  const options = { sticky: 'HARD' } as const;
  const create = { port: () => new Port(), resource: () => new Resource(2) };
  class Ours extends Stored<object> {
    folder = new Folder(options);
    web = create.port();
    gpu = create.resource();
  }
  const { folder, loadMethod, resource } = findDeclarations(define(Ours, { state: {} }));
  assert.deepEqual([folder?.hard, loadMethod?.name, resource], [true, 'limpet-load', { name: 'gpu', amount: 2 }]);
  const other = { Port: class Port {}, Resource: class Resource extends Array {} };
  class Theirs extends Stateful {
    serial = new other.Port();
    otel = new other.Resource(14);
    look() {}
  }
  const theirs = findDeclarations(define(Theirs, {}));
  assert.deepEqual([theirs.folder, theirs.loadMethod, theirs.resource], [undefined, undefined, undefined]);
});

test('the fields before an initializer that needs the key count, and a later one fails the load', async () => {
  const seen: unknown[] = [];
  class Early extends Stored<object> {
    folder = new Folder({ sticky: 'SOFT' });
    gpu = new Resource(1);
    root = seen.push(this.folder.path !== '', this.key);
    look() {}
  }
  class Late extends Early {
    web = new Port();
  }
  const app = new App();
  const cluster = new FakeCluster(app);
  await app.stateful(Early, { state: {} }).key('k').look();
  assert.deepEqual(seen, [true, 'k']);
  await assert.rejects(
    app.stateful(Late, { state: {} }).key('k').look(),
    /hasn't found the Port Late\.web .*has no folder.* Put it before the fields that need the key, as in `web = new Port\(\)`/,
  );
  await cluster.stop();
});

test('a singleton that a trial has created calls keys, and its interval goes on', async (t) => {
  class Audit extends Stored<{ amounts: number[] }> {
    add(amount: number) {
      return this.state.amounts.push(amount);
    }
  }
  const app = new App();
  const audits = app.stateful(Audit, { state: { amounts: [] } });
  const queue: number[] = [];
  let singleton: { first: Promise<number>; timer: NodeJS.Timeout } | undefined;
  const flush = () => queue.splice(0).map((amount) => audits.key('log').add(amount));
  class Bank extends Stateful {
    constructor() {
      super();
      singleton ??= { first: audits.key('log').add(0), timer: setInterval(flush, 1) };
    }
    async pay(amount: number) {
      await singleton?.first;
      queue.push(amount);
    }
  }
  t.after(() => clearInterval(singleton?.timer));
  const cluster = new FakeCluster(app);
  const bank = app.stateful(Bank).key('k');
  for (const amount of [1, 2]) {
    await bank.pay(amount);
    await waitFor('the batch', async () => (await audits.readState('log'))?.amounts.includes(amount));
  }
  assert.deepEqual(await audits.readState('log'), { amounts: [0, 1, 2] });
  await cluster.stop();
});

test("a trial's listener can use its fields, and learns the cure if it needs the key", async () => {
  const bus = new EventEmitter();
  class Room extends Stateful {
    gpu = new Resource(() => 1);
    seen: string[] = [];
    constructor() {
      super();
      bus.on('news', (text) => this.seen.push(text)).on('mail', () => this.key);
    }
    say(text: string) {
      bus.emit('news', text);
      return this.seen;
    }
  }
  const app = new App();
  const cluster = new FakeCluster(app);
  assert.deepEqual(await app.stateful(Room).key('k').say('hi'), ['hi']);
  assert.throws(() => bus.emit('mail'), /listener, timer or promise of Room's constructor needs the key .*`load\(\) {/);
  await cluster.stop();
});

test("the errors of a trial's promises and timers are logged, and only other errors end the process", async () => {
  const run = (more = {}) =>
    promisify(execFile)(process.execPath, [pathOf('restless.mjs')], { env: { ...env, ...more } });
  const { stdout, stderr } = await run();
  assert.equal(stdout, 'survived\n');
  assert.match(stderr, /nobody has handled an error of a constructor .* without a key: .*at once/);
  assert.match(stderr, /nobody has handled .*Restless's constructor needs the key/);
  await assert.rejects(run({ CRASH: '1' }), { code: 1, stdout, stderr: /Error: no error of the trial/ });
});

test('a bundled and minified worker finds its folder, port and resource', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'limpet-'));
  t.after(() => rmSync(directory, { recursive: true }));
  // An older target turns fields into assignments in the constructor.
  for (const target of ['node20', 'es2020']) {
    const outfile = join(directory, `${target}.cjs`);
    buildSync({
      bundle: true,
      minify: true,
      platform: 'node',
      external: ['@hatchet-dev/*'],
      entryPoints: [pathOf('bundled.mjs')],
      target,
      outfile,
    });
    assert.equal(await runNode(outfile), '[true,true,3]');
  }
});
