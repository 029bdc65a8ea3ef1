import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, currentCall, RetryAfterError, Stateful, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { fail } from './scripted.mjs';
import { settle } from './support.mjs';

/** setUp returns a fake cluster whose calls record their name with the second at which they have run. */
function setUp() {
  const seen: string[] = [];
  const note = (name: string) => seen.push(`${name} ${(cluster.now.getTime() - began) / 1000}`);
  class Job extends Stored<object> {
    flaky(failures: number) {
      note('flaky');
      if (seen.filter((line) => line.startsWith('flaky')).length <= failures) fail();
    }
    limited() {
      if (note('limited') === 1) throw new RetryAfterError('later', { after: '1h' });
    }
    async deliver(text: string) {
      await currentCall().step('send', () => note(`send ${text}`));
      if (text === 'old') fail();
    }
    tick() {
      note('tick');
      this.timer('tick', { after: '3s' }).tick();
    }
    plain() {
      note('plain');
    }
    set([method, argument]: ['flaky' | 'deliver', never]) {
      this.timer('t')[method](argument);
    }
  }
  const app = new App();
  const paused = { retries: 3, backoff: '5s' };
  const methods = { flaky: paused, deliver: paused, limited: { retries: 1 } };
  const jobs = app.stateful(Job, { state: {}, methods });
  const cluster = new FakeCluster(app);
  const began = cluster.now.getTime();
  const setTimer = (key: string, ...call: ['flaky', number] | ['deliver', string]) => jobs.key(key).set(call as never);
  return { seen, jobs, cluster, setTimer };
}

test('the pauses of backoff and of RetryAfterError pass on the clock without advance', async () => {
  const { seen, jobs } = setUp();
  await jobs.key('k').limited();
  await jobs.key('k').flaky(3);
  assert.deepEqual(seen, ['limited 0', 'limited 3600', 'flaky 3600', 'flaky 3602', 'flaky 3606', 'flaky 3611']);
});

test('an ordinary call keeps its turn in a pause, while the timers of other keys run', async () => {
  const { seen, jobs } = setUp();
  await jobs.key('other').tick();
  await Promise.all([jobs.key('k').flaky(3), jobs.key('k').plain()]);
  const inPauses = ['flaky 2', 'tick 3', 'tick 6', 'flaky 6', 'tick 9'];
  assert.deepEqual(seen, ['tick 0', 'flaky 0', ...inPauses, 'flaky 11', 'plain 11']);
});

test("a timer's call lets the calls of its key pass in a pause", async () => {
  const { seen, jobs, cluster, setTimer } = setUp();
  await setTimer('k', 'flaky', 1);
  await Promise.all([jobs.key('k').plain(), cluster.advance('0s')]);
  assert.deepEqual(seen, ['flaky 0', 'plain 0', 'flaky 2']);
});

test('a call that replaces a paused timer cancels its call, and drops its steps', async () => {
  const { seen, jobs, cluster, setTimer } = setUp();
  await setTimer('k', 'deliver', 'old');
  await setTimer('k', 'deliver', 'new');
  await cluster.advance('1m');
  assert.deepEqual([seen, cluster.timers(jobs, 'k')], [['send old 0', 'send new 0'], {}]);
});

test('timers that always fail do not move the clock without end', async () => {
  const { cluster, setTimer } = setUp();
  for (const key of ['a', 'b', 'c']) {
    await setTimer(key, 'flaky', 1e9);
    await cluster.advance('1s');
  }
  const { now } = cluster;
  for (let i = 0; i < 10; i++) await settle();
  assert.deepEqual(cluster.now, now);
  await cluster.advance('10m');
  await cluster.stop();
});

for (const [kind, firstSeconds] of [
  ['an interval', [1, 9]],
  ['a fixed rate', [1]],
] as const) {
  test(`timers with ${kind} that call a failing key do not move the clock without end`, async () => {
    let [checks, attempts] = [0, 0];
    class Monitor extends Stored<object> {
      plan(atMs: number) {
        this.timer('check', { at: new Date(atMs) }).check(atMs);
      }
      async check(atMs: number): Promise<void> {
        if (++checks > 50) return;
        await monitors
          .key(`target of ${this.key}`)
          .probe()
          .catch(() => {}); // pauses for 11 s
        this.plan((kind === 'a fixed rate' ? atMs : cluster.now.getTime()) + 5000);
      }
      probe() {
        attempts++;
        fail();
      }
    }
    const app = new App();
    const monitors = app.stateful(Monitor, { state: {}, methods: { probe: { retries: 3, backoff: '5s' } } });
    const cluster = new FakeCluster(app);
    const began = cluster.now.getTime();
    for (const seconds of firstSeconds) await monitors.key(seconds).plan(began + seconds * 1000);
    await cluster.advance('1s');
    assert.deepEqual([cluster.now.getTime() - began, attempts], [12_000, 4 * checks]);
  });
}

for (const kind of ['attempt', 'try'] as const) {
  test(`a call that fails before the next ${kind} of its parent starts anew`, async () => {
    const seen: string[] = [];
    class Job extends Stored<object> {
      plan() {
        this.timer('t').parent();
      }
      async parent(): Promise<void> {
        await currentCall().step('begin', () => {
          jobs
            .key('child')
            .child()
            .catch(() => {});
          if (seen.push('parent') === 1) fail();
        });
      }
      child() {
        seen.push('child');
        throw new RetryAfterError('later', { after: '1s' });
      }
    }
    const app = new App();
    const parent = kind === 'try' ? {} : { retries: 1, backoff: '5s' };
    const jobs = app.stateful(Job, { state: {}, methods: { parent, child: { retries: 1 } } });
    const cluster = new FakeCluster(app);
    await jobs.key('k').plan();
    await cluster.advance('1m');
    await cluster.stop();
    assert.deepEqual(seen, ['parent', 'child', 'child', 'parent', 'child', 'child']);
  });
}

test('a result above the default max-message fails its call for good, and is neither committed nor saved', async () => {
  let [runs, saves] = [0, 0];
  const large = () => 'x'.repeat(4 << 20);
  class Report extends Stored<{ runs: number }> {
    build() {
      this.state.runs = ++runs;
      return large();
    }
  }
  class Draft extends Stateful {
    override save() {
      saves++;
    }
    build() {
      return large();
    }
  }
  const app = new App();
  const reports = app.stateful(Report, { state: { runs: 0 }, methods: { build: { retries: 1 } } });
  const drafts = app.stateful(Draft, { methods: { build: { save: true } } });
  new FakeCluster(app);
  await assert.rejects(reports.key('k').build(), /too large/);
  await assert.rejects(drafts.key('k').build(), /too large/);
  assert.deepEqual([runs, saves, await reports.readState('k')], [1, 0, undefined]);
});
