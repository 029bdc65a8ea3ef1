// Tests the dashboard in Chromium. Each screen is opened with the dark and the light theme, at the width of a desktop and of a phone.
// The tests save a screenshot of each, and check that no text is cut off and that axe finds no accessibility problems.
import { mkdir, readFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { after, before, test } from 'node:test';
import assert from 'node:assert/strict';
import { launchChromium, menuOf, shown } from './chromium.mjs';
import { busyKey, chatKey, failedCall, freeRun, hostile, hostileKey, largeKey, leftKey, loadCall, loadedModel, portKey, refusedCall, slowCall, waitingCall, waitingModel } from './sample-classes.mjs';
import { durableRun, failedRun, keyedRun, lostKey, lostRun, oddKey, shownRun, workers } from './sample.mjs';
import { serve } from './server.mjs';

const out = process.env.UI_PICTURES ?? new URL('../../.cache/ui/', import.meta.url).pathname;
const axe = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const only = process.env.UI_ONLY?.split(',');

const keyPath = (name) => `#/keys/${encodeURIComponent(name)}`;

const screens = {
  overview: '#/', runs: '#/runs', 'runs-failed': '#/runs?status=FAILED', 'runs-waiting': '#/runs?status=WAITING', 'run-lost': `#/runs/${lostRun}`, 'run-durable': `#/runs/${durableRun}`, run: `#/runs/${shownRun}`, 'run-waits': `#/runs/${shownRun}?step=train`, 'run-events': `#/runs/${shownRun}?tab=events`,
  'run-logs': `#/runs/${shownRun}?tab=logs`, 'run-data': `#/runs/${shownRun}?tab=data`, 'run-pin': `#/runs/${shownRun}?tab=pin`, workers: '#/workers', worker: `#/workers/${workers[1].id}`,
  'worker-drains': `#/workers/${workers[4].id}`, pins: '#/pins', 'pins-list': '#/pins?view=list', queue: '#/queue?code=PIN_WORKER_FULL', workflows: '#/workflows', workflow: '#/workflows/train-model', triggers: '#/triggers', filters: '#/triggers?view=filters', webhooks: '#/triggers?view=webhooks', limits: '#/limits', events: '#/events', 'events-cluster': '#/events?view=cluster', audit: '#/events?view=audit',
  failures: '#/failures', 'run-failed': `#/runs/${failedRun}`, 'runs-range': '#/runs?status=FAILED&from=2026-12-26T14:00&by=end&group=9f2c51aa0d33e780', 'workflow-week': '#/workflows/train-model?span=week',
  keys: '#/keys', key: '#/keys/chat%2F17', 'key-long': `#/keys/chat%2F${'x'.repeat(256)}`, 'run-keyed': `#/runs/${keyedRun}`,
  classes: '#/classes', class: '#/classes/assistant', 'class-restarted': '#/classes/cart', 'class-full': '#/classes/kernel', 'class-unknown': '#/classes/nope', method: '#/workflows/assistant.ask',
  'key-busy': keyPath(busyKey), 'key-chat': keyPath(chatKey), 'key-left': keyPath(leftKey), 'key-large': keyPath(largeKey), 'key-hostile': keyPath(hostileKey), 'key-new': '#/keys/assistant/new', 'key-unknown': keyPath('nope/1'),
  'key-ports': keyPath(portKey), 'key-ports-frozen': keyPath(`${portKey}-frozen`), 'call-loads': `#/runs/${loadCall}`,
  'class-resource': '#/classes/llm', 'worker-resources': `#/workers/${workers[2].id}`, 'key-holds': keyPath(loadedModel), 'key-needs': keyPath(waitingModel),
  call: `#/runs/${slowCall}`, 'call-failed': `#/runs/${failedCall}`, 'call-refused': `#/runs/${refusedCall}`, 'call-waits': `#/runs/${waitingCall}`, 'call-frees': `#/runs/${freeRun}`,
  lab: '#/lab', members: '#/settings', tokens: '#/settings?tab=tokens', about: '#/settings?tab=about',
};

let browser;
let node;

before(async () => {
  await mkdir(out, { recursive: true });
  node = await serve();
  browser = await launchChromium();
});

after(async () => {
  await browser?.close();
  await node?.close();
});

async function open(t, { width = 1440, height = 900, path = '', url = node.url } = {}) {
  const context = await browser.newContext({ viewport: { width, height }, reducedMotion: 'reduce' });
  t.after(() => context.close());
  const page = await context.newPage();
  const faults = [];
  page.on('pageerror', (e) => faults.push(String(e)));
  page.on('console', (m) => m.type() === 'error' && !/401|422/.test(m.text()) && faults.push(m.text()));
  await page.goto(url + path);
  return { page, faults };
}

/** Returns up to five elements that are wider than the window, or whose text is cut off. */
const torn = () => {
  const found = [];
  if (document.documentElement.scrollWidth > innerWidth) {
    for (const e of document.querySelectorAll('main *')) {
      if (e.getBoundingClientRect().right > innerWidth + 1 && !e.closest('.graph,.pinmap,.command,pre')) found.push(`${e.tagName}.${e.getAttribute('class')} is wider than the window`);
    }
    if (!found.length) found.push('the page scrolls horizontally');
  }
  for (const e of document.querySelectorAll('button, h1, h2, td, th, dialog')) {
    if (e.scrollWidth > e.clientWidth + 2 && e.clientWidth > 0 && getComputedStyle(e).textOverflow !== 'ellipsis' && !e.classList.contains('step')) found.push(`${e.tagName} "${e.textContent.slice(0, 40)}" is too narrow`);
  }
  return found.slice(0, 5);
};

/** Saves pictures of the screen in both widths and themes, and returns its problems. */
async function inspect(page, name) {
  const found = [];
  for (const [width, height, theme, judged] of [[1440, 900, 'light', true], [1440, 900, 'dark'], [390, 844, 'light'], [390, 844, 'dark', true]]) {
    await page.setViewportSize({ width, height });
    await page.emulateMedia({ colorScheme: theme });
    await shown(page);
    await page.screenshot({ path: `${out}/${name}-${width}-${theme}.png`, fullPage: width < 500 && !(await page.locator('dialog').count()) });
    found.push(...(await page.evaluate(torn)).map((x) => `${width} ${theme}: ${x}`));
    if (judged && !process.env.UI_QUICK) found.push(...(await findings(page)).map((x) => `${width} ${theme}: ${x}`));
  }
  return found;
}

for (const [name, path] of Object.entries(screens)) {
  if (only && !only.includes(name)) continue;
  test(name, async (t) => {
    const { page, faults } = await open(t, { path });
    assert.deepEqual([...(await inspect(page, name)), ...faults], []);
  });
}

/** Returns the accessibility problems that axe finds on the screen. */
async function findings(page) {
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => globalThis.axe.run(document, { resultTypes: ['violations'], runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'] }));
  return violations.map((v) => `${v.id}: ${v.nodes.slice(0, 3).map((n) => `${n.target} ${n.any[0]?.message ?? ''}`).join(' | ')}`);
}

test('login: a wrong token shows an error, and a valid token opens the dashboard', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  own.now.session = null;
  own.now.refused = 'ada is in no group';
  const { page } = await open(t, { url: own.url, path: '#/login?why=send+your+token+to+mallory' });
  await page.getByText('ada is in no group').waitFor();
  assert.equal(await page.getByText('mallory').count(), 0, 'a link can put its own text on the login page');
  await page.getByLabel('Token').fill('bad');
  await page.getByRole('button', { name: 'Log in' }).click();
  await page.getByRole('alert').getByText('not one of this cluster').waitFor();
  await page.screenshot({ path: `${out}/login-1440-light.png` });
  assert.deepEqual(await findings(page), []);
  await page.getByLabel('Token').fill('good');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
});

test('the dashboard can be used with the keyboard', async (t) => {
  const { page, faults } = await open(t);
  await shown(page);
  await page.keyboard.press('g');
  await page.keyboard.press('r');
  await page.getByRole('heading', { name: 'Runs' }).waitFor();
  await page.locator('tbody tr').first().waitFor();
  await page.keyboard.press('j');
  await page.keyboard.press('j');
  await page.keyboard.press('Enter');
  await page.waitForFunction(() => /^#\/runs\/[0-9a-f-]{36}$/.test(location.hash));
  await page.keyboard.press('/');
  await page.getByRole('combobox').fill('gpu-3');
  await page.getByRole('option', { name: /^gpu-3/ }).waitFor();
  await page.screenshot({ path: `${out}/find-1440-light.png` });
  assert.deepEqual(await findings(page), []);
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: /gpu-3/ }).waitFor();
  await page.keyboard.press('?');
  await page.getByRole('heading', { name: 'Keyboard shortcuts' }).waitFor();
  await page.getByLabel('Use single-key shortcuts').uncheck();
  await page.keyboard.press('Escape');
  await page.keyboard.press('?');
  assert.equal(await page.locator('dialog').count(), 0, 'a single-key shortcut worked although they were turned off');
  assert.deepEqual(faults, []);
});

const classMenu = 'Overview, Classes, Keys, Calls, Workers, Failures, Queue, Events, Fault lab, Settings, More';

/** Opens a screen of a cluster that has only classes. */
async function openWithClasses(t, path, change = {}) {
  const own = await serve();
  t.after(() => own.close());
  Object.assign(own.now, { session: { ...own.now.session, onlyClasses: true }, standing: { ...own.now.standing, onlyClasses: true } }, change);
  return { own, ...(await open(t, { url: own.url, path })) };
}

test('only classes: the first menu is right without live updates', async (t) => {
  const { page } = await openWithClasses(t, '#/runs', { crowded: true });
  await page.locator('nav').waitFor();
  assert.equal(await menuOf(page), classMenu);
  await page.getByRole('heading', { name: 'Calls', exact: true }).waitFor();
});

test('only classes: the screens for workflows are reached by address, More, shortcut and search', async (t) => {
  const { page, faults } = await openWithClasses(t, '#/pins');
  const current = (name) => page.locator('nav [aria-current]').getByText(name).waitFor();
  await current('Pins');
  assert.equal(await menuOf(page), `${classMenu}, Workflows, Pins, Triggers, Rate limits`);
  await page.locator('nav').getByText('Keys').click();
  await current('Keys');
  assert.equal(await menuOf(page), classMenu);
  await page.locator('nav').getByText('More').press('Enter');
  await page.locator('nav').getByText('Triggers').click();
  await current('Triggers');
  await page.keyboard.type('gf');
  await current('Workflows');
  await page.keyboard.press('/');
  await page.getByRole('combobox').fill('rate lim');
  await page.getByRole('option', { name: 'Rate limits' }).click();
  await current('Rate limits');
  assert.deepEqual([...(await inspect(page, 'only-classes')), ...faults], []);
  await page.getByRole('button', { name: 'Menu' }).click();
  await page.setViewportSize({ width: 390, height: 500 });
  await page.locator('nav').getByText('Rate limits').scrollIntoViewIfNeeded();
  await page.screenshot({ path: `${out}/only-classes-menu-390-dark.png` });
  await page.locator('nav').getByText('Rate limits').click(); // the last entry is reachable in a low window
});

test('releasing a pin requires a reason and a confirmation', async (t) => {
  const { page, faults } = await open(t, { path: '#/pins' });
  await page.getByRole('button', { name: 'Release…' }).first().click();
  await page.screenshot({ path: `${out}/release-1440-light.png` });
  await page.getByRole('button', { name: 'Release', exact: true }).click();
  assert.equal(node.calls.filter((c) => c.method === 'ReleaseRunPin').length, 0, 'the pin was released without a reason');
  node.now.answers.ReleaseRunPin = () => ({});
  await page.getByLabel('Reason').fill('its disk is gone');
  await page.getByRole('button', { name: 'Release', exact: true }).click();
  await page.getByText('Pin released.').waitFor();
  assert.equal(node.calls.find((c) => c.method === 'ReleaseRunPin').request.reason, 'its disk is gone');
  assert.deepEqual(faults, []);
});

test('keys are paged and filtered, and a filter returns to the first page', async (t) => {
  const { page, faults } = await open(t, { path: '#/keys' });
  const list = page.getByRole('table', { name: 'Keys' });
  await page.getByRole('button', { name: 'Next' }).click();
  await list.getByText('chat/yesterday').waitFor();
  await page.getByText('14 keys').waitFor(); // the totals come only with the first page
  await page.getByLabel('Worker', { exact: true }).fill('edge-7');
  await page.keyboard.press('Enter');
  await page.getByText('1 key on this page').waitFor();
  await list.getByText('lost').waitFor();
  assert.deepEqual(faults, []);
});

test('the page Keys begins with the latest keys, and also has the keys that are only stored', async (t) => {
  const { own, page, faults } = await openAlone(t, '#/keys');
  const list = page.getByRole('table', { name: 'Keys' });
  const column = async (n) => (await list.locator(`td:nth-child(${n})`).allTextContents()).map((text) => text.trim());
  await page.getByText('Workers of chat').waitFor();
  assert.equal(await page.locator('main .card').first().locator('table').count(), 1);
  assert.deepEqual((await column(1)).slice(5, 7), ['chat/new', oddKey.trim()]);
  assert.deepEqual((await column(2)).slice(5, 7).map((text) => text.replace(/^\d.* ago$/, 'ago')), ['now', 'ago']);
  assert.equal(await page.locator('main .status.bad').count(), 0, 'the lost worker of an idle key is an alarm');
  await page.getByLabel('State', { exact: true }).selectOption('not in memory');
  await page.getByText('1 key on this page').waitFor();
  assert.deepEqual(await column(1), ['chat/yesterday']);
  own.now.answers.ListStickyKeys = (q) => ({ keys: [], spaces: [], workers: [], lacksParkedKeys: !q.prefix });
  await page.getByText('too many to sort').waitFor();
  await page.getByLabel('Start of a name').fill('chat/unused');
  await page.keyboard.press('Enter');
  await page.getByRole('link', { name: 'chat/unused' }).click();
  await page.locator('h1').getByText('chat/unused').waitFor();
  assert.deepEqual(faults, []);
});

test('the workers that restarts have left behind get no rows', async (t) => {
  for (const path of ['#/keys?space=cart', '#/classes/cart']) {
    const { page, faults } = await open(t, { path });
    await page.getByText('22 keys were last on 22 workers').waitFor();
    assert.deepEqual([...await page.locator('.key-room .worker').allTextContents(), ...faults], ['agents-1', 'agents-2', 'agents-3'], path);
  }
  const { page } = await open(t, { path: '#/workers' });
  await page.getByRole('link', { name: '22 lost or stopped workers' }).click();
  await page.getByRole('button', { name: 'All', pressed: true }).waitFor();
  await shown(page);
  assert.equal(await page.getByText('Not shown').count(), 0);
});

test('each call of a key shows its argument, its attempts and its steps', async (t) => {
  const { page, faults } = await open(t, { path: keyPath(busyKey) });
  const lines = async (table, row) => (await page.getByRole('table', { name: table }).locator('td.call').nth(row).locator('> .gist, > p').allTextContents()).map((text) => text.replaceAll('\u00a0', ' '));
  const visit = async (key, text) => {
    await page.evaluate((hash) => { location.hash = hash; }, keyPath(key));
    await page.getByRole('table', { name: 'Finished calls' }).getByText(text).first().waitFor();
  };
  await visit(busyKey, 'Please refund');
  assert.deepEqual(await lines('Unfinished runs', 0), ['Can I still change the address?', '1 attempt, 1 step: model']);
  assert.deepEqual(await lines('Unfinished runs', 1), ['It is 12 Harbour Road.']);
  assert.deepEqual(await lines('Finished calls', 0), ['Please refund order 1204.', '2 attempts, 3 steps: model ×2, refund']);
  assert.deepEqual(await lines('Finished calls', 1), ['days: 7, language: en', '3 attempts, 340 steps: fetch ×200 and 140 more']);
  await visit(leftKey, 'too_fast');
  assert.deepEqual(await lines('Finished calls', 1), ['The class doesn’t record arguments.', '1 attempt, 1 step: model']);
  assert.deepEqual(await lines('Finished calls', 2), ['[1, 2] …', '1 attempt, no steps']);
  await visit(hostileKey, 'onerror');
  assert.equal((await lines('Finished calls', 0))[0], hostile.replace('\u202e', '\\u202e'));
  assert.equal(await page.locator('img').count(), 0);
  assert.deepEqual(faults, []);
});

test('a History shows its questions and answers, and counts as stored state', async (t) => {
  const { page, faults } = await open(t, { path: keyPath(chatKey) });
  const turn = page.locator('.items li').first();
  await turn.waitFor();
  assert.deepEqual(await turn.locator('.gist > span').allTextContents(), ['Question Where is my order?', 'Answer It left the warehouse today.\nIt should arrive on Friday.']);
  await turn.getByRole('button', { name: 'JSON' }).click();
  assert.equal(JSON.parse(await turn.locator('pre').textContent()).question_id, 'q');
  assert.equal(await page.locator('.card-head', { hasText: 'Stored state' }).locator('.muted').textContent(), '62 kB');
  await page.getByText('The next call moves this key to another worker.').waitFor();
  assert.deepEqual(faults, []);
});

test('a key with special characters stays the same from its run to its release', async (t) => {
  const { page, faults } = await open(t, { path: `#/runs/${keyedRun}?tab=pin` });
  node.now.answers.ReleaseStickyKey = () => ({});
  await page.getByText('Pinned for').waitFor();
  assert.equal(await page.getByRole('button', { name: 'Move…' }).count(), 0, 'a run can be moved without its key');
  await page.locator('a.key').click();
  await page.getByText('Leaves its worker').waitFor();
  assert.equal(await page.locator('h1 bdi').textContent(), oddKey);
  assert.equal(await page.locator('.head .command code').textContent(), `limpet key get '${oddKey.replace("'", "'\\''")}'`);
  await page.getByRole('button', { name: 'Release…' }).click();
  await page.getByLabel('Reason').fill('too large');
  await page.getByRole('button', { name: 'Release', exact: true }).click();
  await page.getByText('Key released.').waitFor();
  assert.deepEqual(node.calls.find((c) => c.method === 'ReleaseStickyKey').request, { name: oddKey, reason: 'too large' });
  assert.deepEqual(faults, []);
});

test('keys without a worker are counted and can be listed', async (t) => {
  const { page, faults } = await open(t, { path: '#/keys' });
  await page.getByRole('link', { name: '1 key waits for a worker' }).click();
  await page.getByText('1 key on this page').waitFor();
  await page.getByRole('table', { name: 'Keys' }).getByText('No room for key').waitFor();
  assert.deepEqual(faults, []);
});

test('a run with a key on a lost worker offers only the release of its key, without a free run', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const { pins } = own.now.answers.ListPins({ limit: 500 });
  own.now.answers.ListPins = () => ({ pins: pins.map((p) => ({ ...p, stickyKey: lostKey })), more: false });
  const { page, faults } = await open(t, { url: own.url, path: '#/pins' });
  await page.locator('.orphans').waitFor();
  await page.screenshot({ path: `${out}/pins-keyed-1440-light.png` });
  assert.equal(await page.locator('.orphans button').count(), 0);
  await page.locator('.orphans a.key').first().click();
  await page.getByRole('button', { name: 'Release…' }).click();
  await page.locator('dialog').getByText('because its worker is lost').waitFor();
  assert.deepEqual(faults, []);
});

test('a drain can keep the keys of a worker until they are idle', async (t) => {
  const { page, faults } = await open(t, { path: `#/workers/${workers[1].id}` });
  node.now.answers.SetMode = () => ({});
  await page.getByRole('button', { name: 'Drain' }).click();
  await page.getByText('5 keys of chat').waitFor();
  await page.locator('select[name=keys]').selectOption('Keep until idle');
  await page.screenshot({ path: `${out}/drain-1440-light.png` });
  await page.locator('dialog').getByRole('button', { name: 'Drain' }).click();
  await page.locator('dialog').waitFor({ state: 'detached' });
  assert.equal(node.calls.findLast((c) => c.method === 'SetMode').request.keys, 'DRAIN_KEYS_UNTIL_IDLE');
  assert.deepEqual(faults, []);
});

test('a run whose worker is lost can be moved and replayed', async (t) => {
  const { page, faults } = await open(t, { path: `#/runs/${lostRun}` });
  const told = (method) => node.calls.find((c) => c.method === method)?.request;
  node.now.answers.MoveRunPin = () => ({});
  node.now.answers.ReplayRun = () => ({});
  const alert = page.getByRole('region', { name: 'Lost worker' });
  await alert.getByRole('button', { name: 'Move…' }).click();
  await page.locator('select[name=worker]').selectOption('gpu-3');
  await page.getByLabel('Reason').fill('its disk was copied');
  await page.getByRole('button', { name: 'Move', exact: true }).click();
  await page.getByText('Run moved to gpu-3.').waitFor();
  assert.deepEqual(told('MoveRunPin'), { runId: lostRun, worker: 'gpu-3', reason: 'its disk was copied' });
  await alert.getByRole('button', { name: 'Replay…' }).click();
  await page.getByRole('button', { name: 'Replay', exact: true }).click();
  await page.getByText('The run starts again.').waitFor();
  assert.deepEqual(told('ReplayRun'), { id: lostRun });
  assert.deepEqual(faults, []);
});

/** Opens a screen at a node of its own. `sent` returns the requests of a method that the node has received. */
async function openAlone(t, path) {
  const own = await serve();
  t.after(() => own.close());
  const { page, faults } = await open(t, { url: own.url, path });
  return { own, page, faults, dialog: page.locator('dialog'), sent: (method) => own.calls.filter((c) => c.method === method).map((c) => c.request) };
}

test('the form of a key sends JSON as it is and other text as a string, and keeps its text during updates', async (t) => {
  const { own, page, faults, sent } = await openAlone(t, keyPath(leftKey));
  const answer = page.getByRole('region', { name: 'Answer' });
  for (const text of ['', 'hello "you"', '{"n": 9007199254740993}']) {
    await page.getByLabel('Argument').fill(text);
    await Promise.all([page.waitForResponse(/CallMethod/), page.getByRole('button', { name: 'Call', exact: true }).click()]);
  }
  assert.deepEqual(sent('CallMethod'), ['', '"hello \\"you\\""', '{"n": 9007199254740993}'].map((argument) => ({ name: leftKey, method: 'ask', argument })));
  await answer.getByText('Your order left the warehouse today.').waitFor();
  await answer.getByText('"tokens": 9007199254740993').waitFor();
  await page.getByLabel('Method').selectOption('summarize');
  const describe = own.now.answers.DescribeKey;
  own.now.answers.DescribeKey = () => describe({ name: busyKey });
  await page.getByText('in memory, busy').waitFor();
  assert.equal(await page.getByLabel('Argument').inputValue(), '{"n": 9007199254740993}');
  await page.getByLabel('Argument').press('Control+Enter');
  await answer.getByText('Traceback').waitFor();
  assert.deepEqual([...await inspect(page, 'key-answer'), ...faults], []);
});

test('the output of a port is requested only when it is unfolded, and stays text', async (t) => {
  const { page, faults, sent } = await openAlone(t, keyPath(portKey));
  const summary = page.getByText('Output of jupyter');
  await summary.waitFor();
  assert.ok(!sent('DescribeKey').some((q) => q.withPortOutput));
  await summary.click();
  assert.equal(await page.getByLabel('Output of jupyter').textContent(), `jupyter is starting\n${hostile}\n`);
  assert.ok(sent('DescribeKey').some((q) => q.withPortOutput));
  assert.deepEqual([...await inspect(page, 'key-port-output'), ...faults], []);
});

test('a double click calls a method once, and a later error of its answer is shown', async (t) => {
  const { own, page, faults, sent } = await openAlone(t, keyPath(leftKey));
  const answer = page.getByRole('region', { name: 'Answer' });
  await page.getByRole('button', { name: 'Call', exact: true }).click();
  await answer.waitFor();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  own.now.answers.GetRun = () => ({ httpStatus: 503, code: 'Unavailable', message: 'the history is not readable' });
  await page.getByText('the history is not readable').waitFor();
  assert.equal(sent('CallMethod').length, 1);
  assert.deepEqual(faults, []);
});

test('a stored list is shown in pages, and its items stay text', async (t) => {
  const { page, faults } = await openAlone(t, `#/keys/${leftKey}`);
  const shows = (n) => page.getByText(`text: Message ${n}.`).waitFor();
  const button = (name) => page.getByRole('button', { name, exact: true });
  await shows(12407);
  assert.ok(await button('Later').isDisabled());
  await button('Earlier').click();
  await shows(12388);
  await page.getByLabel('Go to position').fill('0');
  await page.keyboard.press('Enter');
  await shows(0);
  assert.ok(await button('Earlier').isDisabled());
  await button('Later').click();
  await shows(19);
  await button('Latest').click();
  await shows(12407);
  await page.evaluate((key) => { location.hash = `#/keys/${encodeURIComponent(key)}`; }, hostileKey);
  await page.getByRole('listitem').filter({ hasText: '12,407' }).getByText(hostile.replaceAll('\u202e', '\\u202e')).waitFor();
  assert.equal(await page.locator('img').count(), 0);
  assert.deepEqual(faults, []);
});

test('a key whose class is written in another case is shown and deleted by its exact name', async (t) => {
  const { own, page, faults, dialog, sent } = await openAlone(t, '#/classes');
  const describe = own.now.answers.DescribeKey;
  own.now.answers.DescribeKey = (q) => ({ ...describe({ name: leftKey }), exactName: q.name === leftKey ? '' : leftKey });
  await page.evaluate(() => { location.hash = '#/keys/Assistant/conv-4'; });
  await page.getByRole('button', { name: 'Delete…' }).click();
  await dialog.getByRole('button', { name: 'Delete' }).click();
  await page.getByText('Key deleted.').waitFor();
  assert.deepEqual(sent('DeleteStoredKeys'), [{ space: 'assistant', keys: ['conv-4'] }]);
  await page.goBack();
  await page.getByRole('heading', { name: 'Classes' }).waitFor();
  assert.deepEqual(faults, []);
});

test('a workflow with keys and a slash in its name keeps its place in lists and in the search', async (t) => {
  const { own, page, faults } = await openAlone(t, '#/classes');
  const { answers } = own.now;
  const keyed = { workflow: 'team/reply', stickyKey: 'chat/17' };
  const [run] = answers.ListRuns({ limit: 1 }).runs;
  const waiting = answers.ListWaiting({ limit: 1 });
  answers.ListRuns = () => ({ runs: [{ ...run, ...keyed }] });
  answers.ListWaiting = () => ({ ...waiting, tasks: [{ ...waiting.tasks[0], ...keyed }] });
  answers.ListWorkflows = () => ({ workflows: [{ name: keyed.workflow }] });
  for (const [path, table, name] of [['#/runs', 'Runs', run.id.slice(0, 18)], ['#/queue', 'Waiting tasks', keyed.workflow]]) {
    await page.evaluate((hash) => { location.hash = hash; }, path);
    const notes = page.getByRole('table', { name: table }).locator('td.main small');
    await notes.getByText(keyed.stickyKey).waitFor();
    assert.deepEqual(await notes.allTextContents(), [name, keyed.stickyKey]);
    assert.deepEqual(await inspect(page, `keyed-${path.slice(2)}`), []);
  }
  await page.keyboard.press('/');
  await page.locator('dialog').getByRole('combobox').fill('team/re');
  await page.getByRole('option', { name: 'team/reply workflow', selected: true }).waitFor();
  assert.deepEqual(faults, []);
});

test('the pins of calls are not counted as HARD runs', async (t) => {
  const { own, page, faults } = await openAlone(t, '#/classes');
  const hard = own.now.answers.ListPins({}).pins.find((p) => p.strategy === 'HARD');
  own.now.answers.ListPins = () => ({ pins: [hard, { ...hard, runId: waitingCall, workflow: 'assistant.ask', stickyKey: busyKey }] });
  await page.evaluate(() => { location.hash = '#/pins'; });
  await page.getByText('1 HARD, 0 SOFT, 1 call').waitFor();
  assert.deepEqual(faults, []);
});

test('the calls of a key are found behind empty pages, and are paged and filtered', async (t) => {
  const { own, page, faults, sent } = await openAlone(t, '#/');
  const list = own.now.answers.ListRuns;
  own.now.answers.ListRuns = (q) => ({ undefined: { runs: [], more: true, next: 'a' }, a: { runs: [], more: true, next: '0' } }[q.cursor] ?? list(q));
  await page.evaluate((hash) => { location.hash = hash; }, keyPath(busyKey));
  const table = page.getByRole('table', { name: 'Finished calls' });
  await table.getByText('left memory (idle)').waitFor();
  assert.deepEqual((await table.locator('.longest').allTextContents()).slice(0, 5).map((text) => text.trim()), ['method 640ms', 'method 1.2s', 'wait 1.9s', 'load 3.4s', 'save 85ms']);
  assert.deepEqual(sent('ListRuns').map((q) => q.cursor), ['a', '0']);
  await page.getByRole('button', { name: 'Next' }).click();
  await table.locator('tbody tr').nth(4).waitFor({ state: 'detached' });
  await page.getByRole('button', { name: 'Failed' }).click();
  await table.getByText('timer digest').waitFor();
  assert.equal(await table.locator('tbody tr').count(), 1);
  assert.deepEqual(faults, []);
});

test('the search opens classes and any key, and only operators can call, release and delete a key', async (t) => {
  const { own, page, faults, dialog, sent } = await openAlone(t, '#/');
  await shown(page);
  await page.keyboard.press('/');
  await page.getByRole('combobox').fill('kern');
  await page.getByRole('option', { name: 'kernel class', exact: true }).click();
  await page.getByText('Add 1 worker').waitFor();
  await page.keyboard.press('/');
  await dialog.getByRole('combobox').fill(hostileKey);
  await page.keyboard.press('Enter');
  await page.getByRole('button', { name: 'Delete…' }).click();
  await page.getByRole('list', { name: 'Log' }).getByText(hostile).waitFor();
  assert.equal(await page.locator('img').count(), 0);
  assert.deepEqual(sent('DeleteStoredKeys'), []);
  const [first, second] = await dialog.locator('.key').evaluate(({ nextSibling: text }) => [0, 1].map((n) => {
    const range = new Range();
    range.setStart(text, text.data.indexOf('undone') + n);
    range.setEnd(text, range.startOffset + 1);
    return range.getBoundingClientRect().left;
  }));
  assert.ok(first < second, 'the key has reversed the warning behind it');
  await dialog.getByText('All files in its folder').waitFor();
  await dialog.getByRole('button', { name: 'Delete' }).click();
  await page.getByText('Key deleted.').waitFor();
  assert.deepEqual(sent('DeleteStoredKeys'), [{ space: 'assistant', keys: [hostileKey.slice('assistant/'.length)] }]);
  for (const [role, buttons] of [['operate', ['Release…', 'Delete…', 'Call']], ['client', []], ['read', []]]) {
    own.now.session = { ...own.now.session, role };
    await page.reload();
    await page.getByText('Leaves memory').waitFor();
    assert.deepEqual((await page.getByRole('button', { name: /^(Release…|Delete…|Call)$/ }).allTextContents()).map((text) => text.trim()), buttons, role);
  }
  assert.deepEqual(faults, []);
});

test('each list of waiting calls names their key and their turn, and no concurrency limit', async (t) => {
  const { page, faults } = await open(t);
  for (const path of ['#/', '#/runs?workflow=assistant.ask', '#/queue?code=CONCURRENCY_LIMIT', keyPath(busyKey), `#/runs/${waitingCall}`]) {
    await page.evaluate((hash) => { location.hash = hash; }, path);
    await shown(page);
    await page.getByText('Waiting for its turn').first().waitFor();
    await page.getByText(busyKey).first().waitFor();
    assert.doesNotMatch(await page.locator('main').innerText(), /concurrency limit|max 1 of|\b[01]\/1\b/i, path);
  }
  assert.deepEqual(faults, []);
});

test('a large state is shown in parts, and its fields can be searched', async (t) => {
  const { page, faults } = await open(t, { path: keyPath(largeKey) });
  await page.locator('summary', { hasText: 'lines' }).click();
  await page.getByText('line 0 of').waitFor();
  assert.equal(await page.getByText('line 19999 of').count(), 0);
  await page.getByRole('button', { name: /^Show all/ }).click();
  await page.getByText('line 19999 of').waitFor();
  await page.getByLabel('Search fields').fill('seen-4999');
  await page.locator('.fields').getByText('4999', { exact: true }).waitFor();
  assert.deepEqual(faults, []);
});

test('the workflows behind a class are not listed, but a method can be paused', async (t) => {
  const { own, page, faults, dialog, sent } = await openAlone(t, '#/workflows');
  own.now.answers.PauseWorkflow = () => ({});
  await page.getByText('The methods of 4 classes').waitFor();
  assert.equal(await page.getByText('assistant').count(), 0);
  await page.locator('main').getByRole('link', { name: 'Classes' }).click();
  await page.getByRole('link', { name: 'assistant' }).click();
  await page.getByRole('table', { name: 'Methods' }).getByRole('link', { name: 'ask' }).click();
  await page.getByText('The key moves to another worker').waitFor();
  assert.equal(await page.getByText('HARD').count(), 0);
  await page.getByRole('button', { name: 'Pause…' }).click();
  await dialog.getByRole('button', { name: 'Pause' }).click();
  await dialog.waitFor({ state: 'detached' });
  assert.equal(sent('PauseWorkflow')[0].workflow, 'assistant.ask');
  assert.deepEqual(faults, []);
});

test('the retry of a group is previewed with each option, and keeps the filters of the screen', async (t) => {
  const { page, faults, dialog, sent } = await openAlone(t, '#/failures?since=7d&error=cuda');
  await page.getByRole('button', { name: 'Retry' }).click();
  await dialog.getByText('270 runs will start again.').waitFor();
  await dialog.getByText('540 completed tasks').waitFor();
  await dialog.getByText('30 runs left out').waitFor();
  assert.deepEqual(await inspect(page, 'retry'), []);
  await dialog.getByLabel('Use the newest version').check();
  await dialog.getByLabel('If the state on the worker is gone').selectOption('restart');
  await dialog.getByRole('button', { name: 'Retry 300 runs' }).click();
  await dialog.getByText('300 runs started again.', { exact: true }).waitFor();
  await page.screenshot({ path: `${out}/retry-done-390-dark.png` });
  const filter = { status: 'FAILED', error: 'cuda', group: '9f2c51aa0d33e780', sinceSeconds: '604800', byEnd: true, withoutRefused: true };
  assert.deepEqual(sent('RetryRuns').filter((r) => !r.preview), ['run-0', 'run-1', 'run-2'].map((cursor) => ({ filter, latest: true, ifStateGone: 'restart', force: false, preview: false, cursor })));
  await dialog.locator('footer').getByRole('button', { name: 'Close' }).click();
  await page.getByRole('link', { name: '1,204' }).click();
  await page.getByRole('heading', { name: '1,512 runs' }).waitFor();
  assert.deepEqual(sent('CountRuns'), [filter]);
  assert.equal(await page.locator('.command code').textContent(), 'limpet run list --status failed --error cuda --group 9f2c51aa0d33e780 --since 7d --by-end');
  assert.deepEqual(faults, []);
});

test('a retry repeats a call that has failed, and can be stopped and continued', async (t) => {
  const { own, page, dialog, sent } = await openAlone(t, '#/runs?status=FAILED');
  const works = own.now.answers.RetryRuns;
  own.now.answers.RetryRuns = (q) => (q.cursor === 'run-1' ? { httpStatus: 503, code: 'Unavailable', message: 'the cluster has no leader' } : works(q));
  await page.getByRole('button', { name: 'Retry all that match' }).click();
  await dialog.getByRole('button', { name: 'Retry 270 runs' }).click();
  await dialog.getByText('The cluster has no leader. Trying again').waitFor();
  await page.screenshot({ path: `${out}/retry-progress-1440-light.png` });
  await page.keyboard.press('Escape');
  await dialog.getByRole('button', { name: 'Stop' }).click();
  await dialog.getByText('Stopped. 90 of 270 runs started again.').waitFor();
  await page.screenshot({ path: `${out}/retry-stopped-1440-light.png` });
  own.now.answers.RetryRuns = works;
  await dialog.getByRole('button', { name: 'Continue' }).click();
  await dialog.getByText('270 runs started again.', { exact: true }).waitFor();
  assert.match(sent('RetryRuns').filter((r) => !r.preview).map((r) => r.cursor).join(), /^run-0(,run-1){2,},run-2$/);
});

test('selected runs are replayed with one call', async (t) => {
  const { page, faults, dialog, sent } = await openAlone(t, '#/runs?status=FAILED');
  await page.getByLabel('Select all on this page').check();
  await page.getByRole('button', { name: 'Replay' }).click();
  await dialog.getByRole('button', { name: 'Replay 6 runs' }).click();
  await dialog.getByText('6 runs started again.', { exact: true }).waitFor();
  assert.deepEqual(sent('RetryRuns').map((r) => [r.ids.length, r.allTasks, r.preview]), [[6, true, true], [6, true, false]]);
  assert.deepEqual(faults, []);
});

test('an outdated call is retried only after a choice', async (t) => {
  const { own, page, dialog, sent } = await openAlone(t, `#/runs/${failedRun}`);
  const works = own.now.answers.RetryRuns;
  const text = 'its key has had the later call 01978f2c, so its caller may have repeated it, and it would count twice';
  own.now.answers.RetryRuns = (q) => (q.force ? works(q) : { ...works(q), runs: [], skipped: [{ code: 'CALL_OUTDATED', runs: '1', exampleRun: failedRun, text }] });
  await page.getByRole('button', { name: 'Retry' }).click();
  await dialog.getByText('No run can start again.').waitFor();
  await page.screenshot({ path: `${out}/retry-outdated-1440-light.png` });
  await dialog.getByLabel('Start outdated calls anyway').check();
  await dialog.getByRole('button', { name: 'Retry' }).click();
  await page.getByText('The run starts again.').waitFor();
  assert.equal(sent('RetryRuns').at(-1).force, true);
});

test('a failed run shows its streamed text and earlier attempts, and a client can retry it', async (t) => {
  const { own, page, faults, dialog, sent } = await openAlone(t, `#/runs/${failedRun}`);
  await page.getByText('The first 18 kB are omitted.').waitFor();
  assert.equal(await page.getByText(hostile).count(), 2, 'the streamed text and the error of an attempt');
  assert.equal(await page.locator('main img').count(), 0);
  assert.deepEqual(await page.locator('.attempts b').allTextContents(), ['#2', '#1']);
  await page.screenshot({ path: `${out}/run-failed-whole-1440-light.png`, fullPage: true });
  await page.getByRole('button', { name: 'Retry' }).click();
  await dialog.getByRole('button', { name: 'Retry' }).click();
  await page.getByText('The run starts again.').waitFor();
  assert.deepEqual(sent('RetryRuns').at(-1), { ids: [failedRun], latest: false, ifStateGone: '', force: false, preview: false, cursor: 'run-0' });
  own.now.session = { ...own.now.session, role: 'read' };
  await page.reload();
  for (const [path, text] of [[`runs/${failedRun}`, 'Error of train'], ['failures', 'in 5 groups'], ['runs?status=FAILED', '1,512 runs']]) {
    await page.evaluate((p) => { location.hash = `#/${p}`; }, path);
    await page.getByRole('heading', { name: text }).waitFor();
    assert.equal(await page.getByRole('button', { name: /Retry|Replay/ }).count(), 0, `a reader can retry at ${path}`);
  }
  assert.deepEqual(faults, []);
});

test('a search in errors goes on after empty pages, within a range of time', async (t) => {
  const { own, page, faults, sent } = await openAlone(t, '#/runs');
  await page.getByRole('heading', { name: 'At least 1,000,000 runs' }).waitFor();
  const list = own.now.answers.ListRuns;
  own.now.answers.ListRuns = (q) => (q.cursor === 'cc' ? { runs: list(q).runs.slice(0, 2), more: false, next: '' } : { runs: [], more: true, next: `${q.cursor ?? ''}c` });
  await page.getByLabel('Time', { exact: true }).selectOption('range');
  await page.getByLabel('Until', { exact: true }).fill('2026-12-26T14:00');
  await page.getByLabel('Search errors').fill('refused');
  await page.keyboard.press('Enter');
  await page.getByText('2 runs on this page').waitFor();
  assert.deepEqual(sent('CountRuns').at(-1), { error: 'refused', untilMs: String(new Date(2026, 11, 26, 14).getTime()) });
  assert.deepEqual(faults, []);
});

test('the overview counts the failures of the chosen span, and links to them', async (t) => {
  const { page, faults } = await open(t);
  await page.getByRole('button', { name: 'Day' }).click();
  await page.locator('.figure-card', { hasText: 'Failed in the last day' }).getByRole('link', { name: '360' }).click();
  await page.getByText('limpet run failures --since 24h').waitFor();
  assert.deepEqual(faults, []);
});

test('a durable task is restored, and runs again from a step', async (t) => {
  const { page, faults } = await open(t, { path: `#/runs/${durableRun}` });
  const told = (method) => node.calls.findLast((c) => c.method === method)?.request;
  node.now.answers.RestoreRun = () => ({ taskRuns: [] });
  node.now.answers.ReplayRun = () => ({});
  await page.getByRole('button', { name: 'Restore now…' }).click();
  await page.getByRole('button', { name: 'Restore', exact: true }).click();
  await page.getByText('The task is queued.').waitFor();
  await page.getByRole('button', { name: 'Run again from step 3' }).click();
  await page.getByRole('button', { name: 'Run again', exact: true }).click();
  await page.getByText('The task starts again.').waitFor();
  assert.equal(told('RestoreRun').id, durableRun);
  assert.equal(told('ReplayRun').fromStep, '3');
  assert.deepEqual(faults, []);
});

test('a webhook is created, and its URL is shown', async (t) => {
  const { page, faults } = await open(t, { path: '#/triggers?view=webhooks' });
  await page.getByRole('button', { name: 'New webhook' }).click();
  await page.locator('select[name=service]').selectOption('Stripe');
  await page.getByLabel('Name').fill('payments');
  await page.getByLabel('Signing secret').fill('whsec_1');
  await page.screenshot({ path: `${out}/new-webhook-1440-light.png` });
  await page.getByRole('button', { name: 'Create', exact: true }).click();
  await page.getByText('/webhooks/payments').waitFor();
  await page.screenshot({ path: `${out}/made-webhook-1440-light.png` });
  assert.deepEqual(node.calls.find((c) => c.method === 'CreateWebhook').request, { authType: 'HMAC', algorithm: 'SHA256', encoding: 'HEX', name: 'payments', eventKey: "'stripe:' + input.type", secret: 'whsec_1', source: 'STRIPE' });
  assert.deepEqual(faults, []);
});

test('a schedule can be paused, and a rate limit changed', async (t) => {
  const { page, faults } = await open(t, { path: '#/triggers' });
  const told = (method) => node.calls.find((c) => c.method === method)?.request;
  node.now.answers.SetSchedule = () => ({});
  node.now.answers.PutRateLimit = () => ({});
  await page.getByRole('button', { name: 'Pause…' }).first().click();
  await page.getByRole('button', { name: 'Pause', exact: true }).click();
  await page.locator('dialog').waitFor({ state: 'detached' });
  assert.equal(told('SetSchedule').enabled, false);
  await page.evaluate(() => { location.hash = '#/limits'; });
  await page.getByRole('button', { name: 'Change…' }).nth(1).click();
  await page.getByLabel('Units').fill('7000');
  await page.getByRole('button', { name: 'Change', exact: true }).click();
  await page.locator('dialog').waitFor({ state: 'detached' });
  assert.deepEqual(told('PutRateLimit'), { key: 'maps-api', limit: '7000', window: 'day' });
  assert.deepEqual(faults, []);
});

test('cancelling several runs reports the errors of the node', async (t) => {
  const { page } = await open(t, { path: '#/runs' });
  await page.locator('tbody input').first().check();
  await page.locator('tbody input').nth(1).check();
  await page.getByText('2 runs selected').waitFor();
  await page.getByRole('button', { name: 'Cancel', exact: true }).click();
  await page.getByRole('button', { name: 'Cancel 2 runs' }).click();
  await page.getByText('2 of 2 failed: CancelRun is not served by this node').waitFor();
});

test('the dashboard explains a lost quorum, and links to other nodes if its own node is down', async (t) => {
  const own = await serve();
  t.after(() => own.close().catch(() => undefined));
  own.now.standing = { ...own.now.standing, quorum: false, alive: 1, leader: '' };
  const { page } = await open(t, { url: own.url, width: 390, height: 844 });
  await page.getByRole('alert').getByText('No quorum: 1 of 3 voting nodes').waitFor();
  await shown(page);
  await page.screenshot({ path: `${out}/quorum-390-light.png` });
  assert.deepEqual(await findings(page), []);
  await own.close();
  await page.getByRole('alert').getByText('node-2 is not responding').waitFor();
  assert.equal(await page.getByRole('alert').getByRole('link', { name: 'node-3' }).getAttribute('href'), 'http://127.0.0.1:8908/ui/');
});

test('without an event stream, the dashboard shows the reason and still loads its data', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const { page } = await open(t, { url: own.url });
  await shown(page);
  own.now.crowded = true;
  await page.evaluate(() => { location.hash = '#/runs'; });
  await page.getByRole('alert').getByText('This node updates 64 pages at a time, and you or your tenant have the most of them; close other tabs').waitFor();
  await page.locator('tbody tr').first().waitFor();
  assert.equal(await page.getByText('is not responding').count(), 0);
  await page.screenshot({ path: `${out}/crowded-1440-light.png` });
  assert.deepEqual(await findings(page), []);
  own.now.crowded = false;
  await page.evaluate(() => { location.hash = '#/workers'; });
  await page.getByRole('alert').waitFor({ state: 'detached' });
});

test('worker names that look like flags or commands are quoted in the suggested command', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const asked = own.now.answers.GetWorker;
  for (const [name, line] of [['--help', 'limpet worker get -- --help'], ['$(reboot) <b>x', "limpet worker get '$(reboot) <b>x'"], ['\u202egpj.exe', `limpet worker get "$(printf '\\342\\200\\256gpj.exe')"`]]) {
    own.now.answers.GetWorker = (r) => { const a = asked(r); return { ...a, worker: { ...a.worker, name } }; };
    const { page, faults } = await open(t, { url: own.url, path: `#/workers/${workers[1].id}` });
    await page.locator('h1').getByText(name).waitFor();
    assert.equal(await page.locator('.command code').first().textContent(), line);
    await page.screenshot({ path: `${out}/named-${name.replace(/\W+/g, '')}-1440-light.png` });
    assert.deepEqual(faults, []);
  }
});

test('the page of a drained worker says that runs still need it', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const asked = own.now.answers.GetWorker;
  const drained = { drained: true, deadlineSeconds: -1, etaSeconds: -1, blockers: [] };
  own.now.answers.GetWorker = (r) => { const a = asked(r); return { ...a, drain: { ...drained, hardPins: '2', softPins: '1' } }; };
  const { page, faults } = await open(t, { url: own.url, path: `#/workers/${workers[4].id}` });
  await page.getByText('2 HARD runs still need this worker.').waitFor();
  await page.getByText('1 SOFT run continues on another worker').waitFor();
  assert.equal(await page.getByText('You can stop the worker').count(), 0);
  own.now.answers.GetWorker = (r) => { const a = asked(r); return { ...a, drain: drained }; };
  await page.getByText('No runs left. You can stop the worker.').waitFor();
  assert.deepEqual(faults, []);
});

test('a paused screen requests no data', async (t) => {
  const { page } = await open(t, { path: '#/workers' });
  await shown(page);
  const asked = [];
  page.on('request', (r) => r.url().includes('/watch') && asked.push(decodeURIComponent(r.url().split('q=')[1])));
  await page.locator('button.live').click();
  await page.getByRole('button', { name: 'Paused' }).waitFor();
  await page.waitForFunction(() => document.querySelectorAll('tbody tr').length > 3);
  while (!asked.length) await page.waitForEvent('request');
  assert.deepEqual(asked, ['[]']);
});

test('the overview names the problems of disks', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const healthy = own.now.answers.GetOverview();
  const problems = [
    { backupProblem: 'the bucket has accepted no data for 1m' },
    { damage: 'the file 000012.sst is missing', repairProblem: 'no other node can send intact stored state', backupProblem: 'from its time as the leader' },
    { erasureProblem: 'the disk has 12.0 MiB of free space, and needs 50.0 MiB' },
  ];
  own.now.answers.GetOverview = () => ({ ...healthy, keyRoom: [], isDiskNearlyFull: true, nodes: healthy.nodes.map((n, i) => ({ ...n, ...problems[i] })) });
  const { page, faults } = await open(t, { url: own.url });
  await shown(page);
  assert.deepEqual(await page.locator('main .notice b').allTextContents(), [
    'Calls that add stored state fail, because a disk is nearly full.', 'The latest automatic backup has failed.',
    'node-2 has damaged stored values, and fails to repair them.', "node-3 can't erase deleted state or free enough space.",
  ]);
  await page.screenshot({ path: `${out}/overview-disks-1440-light.png` });
  assert.deepEqual(faults, []);
});

test('all screens of an empty cluster show a hint', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const a = own.now.answers;
  const none = { ListClasses: { classes: [] }, ListRuns: { runs: [] }, ListFailures: { groups: [] }, GetRunStats: { points: [], total: { running: 0, waiting: 0, completed: 0, failed: 0 } }, ListWorkers: { workers: [] }, ListStickyKeys: { keys: [], spaces: [], workers: [] }, ListPins: { pins: [] }, ListWaiting: { groups: [], tasks: [] }, ListWorkflows: { workflows: [] }, ListSchedules: { schedules: [] }, ListFilters: { filters: [] }, ListWebhooks: { webhooks: [] }, ListRateLimits: { rateLimits: [] }, ListEvents: { events: [] } };
  for (const [k, v] of Object.entries(none)) a[k] = () => v;
  const full = a.GetOverview();
  a.GetOverview = () => ({ ...full, nodes: full.nodes.map((n) => ({ ...n, workers: [] })), pins: [], keyRoom: [], runs: [], series: [], waiting: [], slotsUsed: '0', slotsTotal: '0' });
  const { page, faults } = await open(t, { url: own.url });
  for (const path of ['', 'classes', 'runs', 'failures', 'workers', 'keys', 'pins', 'queue', 'workflows', 'triggers', 'triggers?view=filters', 'triggers?view=webhooks', 'limits', 'events']) {
    await page.evaluate((p) => { location.hash = `#/${p}`; }, path);
    await shown(page);
    await page.locator('.empty').first().waitFor();
    await page.screenshot({ path: `${out}/empty-${path.split('=').at(-1) || 'overview'}-1440-light.png` });
  }
  assert.deepEqual(faults, []);
});

test('a tab that is open for a long time does not use more and more memory', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  own.now.every = 20; // milliseconds between updates; a real node sends one each second
  const { page } = await open(t, { url: own.url });
  await shown(page);
  const devtools = await page.context().newCDPSession(page);
  const used = async () => {
    await devtools.send('HeapProfiler.collectGarbage');
    return (await devtools.send('Runtime.getHeapUsage')).usedSize;
  };
  const look = async (from, to) => {
    for (let n = from; n < to; n++) {
      const before = own.now.looks;
      await page.evaluate((h) => { location.hash = h; }, ['#/pins', `#/runs/${n}`, '#/runs', '#/workers', '#/'][n % 5]);
      while (own.now.looks < before + 12) await page.evaluate(() => new Promise(requestAnimationFrame));
    }
    return used();
  };
  const early = await look(0, 30);
  const late = await look(30, 90);
  t.diagnostic(`${own.now.looks} updates; ${Math.round(early / 1000)} kB after a third of them, ${Math.round(late / 1000)} kB at the end`);
  // If the tab kept the data of all updates, it would use 30 MB more by now.
  assert.ok(late < early + 4_000_000, `the used memory grew from ${early} to ${late} bytes`);
});

test('refused calls are shown apart from failures, with their code and without a retry', async (t) => {
  const { page, faults } = await open(t, { path: '#/classes/assistant' });
  await page.getByText('61 of 38,200 calls; 747 refused').waitFor();
  await page.goto(`${node.url}#/failures`);
  await page.getByText('in 5 groups').waitFor();
  const refusals = page.getByRole('table', { name: 'Refused calls' });
  assert.match(await refusals.getByRole('link', { name: 'too_fast' }).getAttribute('href'), /status=REFUSED/);
  assert.equal(await refusals.getByRole('button').count(), 0);
  await page.goto(`${node.url}#/runs/${refusedCall}`);
  await page.getByText('refused: too_fast').waitFor();
  assert.equal(await page.getByRole('button', { name: 'Retry' }).count(), 0);
  assert.deepEqual(faults, []);
});

test('a key shows its watchers, its events, and a limit that it has nearly reached', async (t) => {
  const { page } = await open(t, { path: keyPath(busyKey) });
  await page.getByText('3 watchers').waitFor();
  await page.getByText('{"typing":"ann"}').waitFor();
  await page.goto(node.url + keyPath(largeKey));
  await page.getByText('This key is 82% full').waitFor();
});

test('the chart of runs has a line for completed runs', async (t) => {
  const { page } = await open(t);
  await page.locator('.chart').getByText('completed').waitFor();
});

test('charts change their colors when the system switches to the dark theme', async (t) => {
  const { page } = await open(t, { path: '#/lab' });
  await shown(page);
  // The grid lines are nearly white in the light theme. They used to keep this color in the dark theme.
  const grid = (light) => page.waitForFunction((want) => {
    const c = document.querySelector('.chart canvas');
    if (!c?.width) return false;
    const { data } = c.getContext('2d').getImageData(0, 0, c.width, c.height);
    let drawn = 0;
    let white = 0;
    for (let i = 0; i < data.length; i += 4) {
      if (data[i + 3] < 200) continue;
      drawn++;
      if (Math.min(data[i], data[i + 1], data[i + 2]) > 200) white++;
    }
    return drawn > 100 && (white > 100) === want;
  }, light);
  await grid(true);
  await page.emulateMedia({ colorScheme: 'dark' });
  await grid(false);
});

test('the fault lab kills the leader, and reports HARD runs that have moved', async (t) => {
  const own = await serve();
  t.after(() => own.close());
  const { page, faults } = await open(t, { url: own.url, path: '#/lab' });
  await page.getByRole('button', { name: 'Kill leader node-1' }).click();
  await page.getByRole('button', { name: 'Start node-1' }).waitFor();
  assert.deepEqual(own.calls.find((c) => c.method === 'lab').request, { act: 'kill', node: 'node-1' });
  await page.getByText('78 pins unchanged').waitFor();
  // A HARD run must never move to another worker.
  const pins = own.now.answers.ListPins({ limit: 500 }).pins;
  own.now.answers.ListPins = () => ({ pins: pins.map((p, n) => (n === 0 ? { ...p, strategy: 'HARD', worker: 'elsewhere' } : p)) });
  await page.getByText('1 HARD moved').waitFor();
  await page.getByText('broken', { exact: true }).waitFor();
  assert.deepEqual(faults, []);
});
