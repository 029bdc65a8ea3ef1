// Tests that the buttons of the dashboard work in a real cluster, on failed runs and on runs whose worker was killed. Each test
// also kills the leader just before it confirms the action.
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { after, before, beforeEach, test } from 'node:test';
import { launchChromium } from './chromium.mjs';
import { startCluster, until } from './cluster.mjs';

const patience = 60_000; // milliseconds for one step in the browser
let cluster;
let browser;
let context;
let page;
let runs; // HARD runs that wait for the killed worker gpu-2

const get = async (id) => (await cluster.ask('run', 'get', id)).run;
const status = () => cluster.ask('cluster', 'status');

/** Kills the leader, clicks a button in the dialog, and waits for the result. Then it restarts the killed node. */
async function confirm(name, result) {
  const { leader } = await status();
  await cluster.lab('kill', leader);
  await page.locator('dialog').getByRole('button', { name, exact: true }).click();
  await result.waitFor();
  await cluster.lab('restart', leader);
  await until('the restart of a node', 2, async () => (await status()).nodes.every((n) => !n.error));
}

/** Opens a run that waits for the killed worker, and returns the warning on its page. */
async function openLost(run) {
  await page.evaluate((id) => { location.hash = `#/runs/${id}`; }, run.id);
  const alert = page.getByRole('region', { name: 'Lost worker' });
  await alert.getByText('Worker gpu-2 is lost').waitFor();
  return alert;
}

before(async () => {
  cluster = await startCluster('bin/limpet', '--demo', '--demo-runs', '24', '--demo-step', '2s');
  const onWorker = async () => (await cluster.ask('run', 'list', '--status', 'running,waiting')).filter((r) => r.sticky === 'HARD' && r.pinned_name === 'gpu-2');
  await until('runs on gpu-2', 5, async () => (await onWorker()).length >= 4);
  await cluster.lab('kill', 'gpu-2');
  runs = await until('runs that wait for gpu-2', 5, async () => {
    const lost = (await onWorker()).filter((r) => r.waits_for === 'PIN_WORKER_LOST');
    return lost.length >= 4 && lost;
  });
  browser = await launchChromium();
  context = await browser.newContext({ viewport: { width: 1440, height: 900 }, reducedMotion: 'reduce' });
  context.setDefaultTimeout(patience);
});

// A node that is not the leader serves the page, because the test kills the leader.
beforeEach(async () => {
  const { leader } = await status();
  const node = cluster.nodes.find((n) => n.name !== leader);
  await cluster.logIn(context, node);
  await page?.close();
  page = await context.newPage();
  await page.goto(`${node.http}/ui/`);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test('a run moves from its lost worker to another one', async () => {
  const alert = await openLost(runs[0]);
  await alert.getByRole('button', { name: 'Move…' }).click();
  await page.locator('select[name=worker]').selectOption('gpu-3');
  await page.getByLabel('Reason').fill('its state was copied');
  await confirm('Move', page.getByText('Run moved to gpu-3.'));
  await alert.waitFor({ state: 'detached' });
  assert.equal((await get(runs[0].id)).pinned_name, 'gpu-3');
});

test('a run is released from its lost worker', async () => {
  const alert = await openLost(runs[1]);
  await alert.getByRole('button', { name: 'Release…' }).click();
  await page.getByLabel('Reason').fill('its next tasks need no state');
  await confirm('Release', page.getByText('Pin released.'));
  await alert.waitFor({ state: 'detached' });
  assert.notEqual((await get(runs[1].id)).pinned_name, 'gpu-2');
});

test('a run whose worker is lost is replayed', async () => {
  const alert = await openLost(runs[2]);
  await alert.getByRole('button', { name: 'Replay…' }).click();
  await confirm('Replay', page.getByText('The run starts again.'));
  await alert.waitFor({ state: 'detached' });
  const run = await until('the first task', 1, async () => { const r = await get(runs[2].id); return r.pinned_name && r; });
  assert.notEqual(run.pinned_name, 'gpu-2');
});

test('a run whose worker is lost is cancelled', async () => {
  await openLost(runs[3]);
  await page.getByRole('button', { name: 'Cancel', exact: true }).click();
  await confirm('Cancel the run', page.locator('h1').getByText('cancelled'));
  assert.equal((await get(runs[3].id)).status, 'CANCELLED');
});

test('a group of failed runs is retried, and no completed task runs again', async () => {
  const worker = await cluster.startWorker('./web/test/testdata/billing');
  await until('the workflow', 2, async () => (await cluster.ask('workflow', 'list')).some((w) => w.name === 'billing'));
  await Promise.all(Array.from({ length: 12 }, (_, number) => cluster.ask('run', 'trigger', 'billing', '--input', JSON.stringify({ number }))));
  const haveStatus = (name) => async () => (await cluster.ask('run', 'list', '--workflow', 'billing', '--status', name)).length === 12;
  await until('the failures', 2, haveStatus('failed'));
  await page.evaluate(() => { location.hash = '#/failures?workflow=billing&since=1h'; });
  await page.getByRole('heading', { name: '12 failed runs in 1 group' }).waitFor();
  await page.getByRole('button', { name: 'Retry' }).click();
  await page.locator('dialog').getByText('24 completed tasks').waitFor();
  await confirm('Retry 12 runs', page.locator('dialog footer').getByRole('button', { name: 'Close' }));
  await until('the retried runs', 2, haveStatus('completed'));
  await page.getByText('No matching failures').waitFor();
  const executions = (task) => worker.said.split('\n').filter((line) => line === task).length;
  assert.deepEqual(['fetch', 'charge'].map(executions), [12, 12]);

  await page.evaluate(() => { location.hash = '#/runs?workflow=billing'; });
  await page.getByLabel('Select all on this page').check();
  await page.getByRole('button', { name: 'Replay' }).click();
  await page.getByRole('button', { name: 'Replay 12 runs' }).click();
  await until('the replayed runs', 2, () => executions('charge') === 24);
});

test('a key is called, released and deleted, its texts stay text, and the audit log has each action', async () => {
  const html = '<img src=x onerror=alert(1)>';
  const key = `a/../b?c#d%2F ${html} \u05e9\u05dc\u05d5\u05dd`;
  const answer = page.getByRole('region', { name: 'Answer' });
  const call = async (method) => {
    await page.getByLabel('Method').selectOption(method);
    await page.getByLabel('Argument').fill(html);
    await page.getByRole('button', { name: 'Call', exact: true }).click();
  };
  cluster.startNotes();
  await page.getByRole('link', { name: 'Classes' }).click();
  await page.getByRole('link', { name: 'notes' }).click();
  await page.getByLabel('Key', { exact: true }).fill(key);
  await page.getByRole('button', { name: 'Open key' }).click();
  await page.getByText('A call creates its instance').waitFor();
  await call('add');
  await answer.getByText(`streamed ${html}`).waitFor();
  await answer.getByText('"count": 1').waitFor();
  await call('refuse');
  await answer.getByText(`refused ${html}`).waitFor();

  await page.getByRole('button', { name: 'Release…' }).click();
  // The leader is killed only once, because the node that serves the page can be the next leader.
  await page.locator('dialog').getByRole('button', { name: 'Release' }).click();
  await page.getByText('Left memory', { exact: true }).waitFor();
  const calls = page.getByRole('table', { name: 'Finished calls' });
  await calls.getByText('left memory (released)').waitFor();
  await calls.getByText(`refused ${html}`).waitFor();
  await page.getByRole('list', { name: 'Log' }).getByText(`logged ${html}`).waitFor();
  await page.locator('.fields').getByText(html).waitFor();
  assert.equal(await page.locator('h1 bdi').textContent(), `notes/${key}`);
  assert.equal(await page.locator('img, .notice.bad').count(), 0);

  await page.getByRole('button', { name: 'Delete…' }).click();
  await confirm('Delete', page.getByText('Nothing is stored for this key.'));
  await call('add');
  await answer.getByText('"count": 1').waitFor();

  await page.evaluate(() => { location.hash = '#/events?view=audit'; });
  const acts = page.getByRole('table', { name: 'Audit log' }).locator('td.main', { hasText: 'notes' });
  await acts.nth(4).waitFor();
  assert.deepEqual((await acts.allTextContents()).map((text) => /^key (call|delete|release)/.exec(text)?.[1]), ['call', 'delete', 'release', 'call', 'call']);
});

test('a result that exceeds the size of a live update is shown in the form and on the page of its call', async () => {
  const whole = page.getByRole('button', { name: 'Show all 2,000,002 characters' });
  cluster.startNotes();
  await page.evaluate(() => { location.hash = '#/keys/Notes/large'; });
  await page.getByLabel('Method').selectOption('repeat');
  await page.getByLabel('Argument').fill('2000000');
  await page.getByRole('button', { name: 'Call', exact: true }).click();
  await whole.waitFor();
  assert.equal(await page.locator('h1 bdi').textContent(), 'notes/large');
  await page.getByRole('link', { name: 'Open the call' }).click();
  await page.getByRole('button', { name: 'Copy result' }).waitFor();
  await whole.waitFor();
  assert.equal(await page.locator('.notice.bad').count(), 0);
});

test('a webhook is created, and its requests are listed as events', async () => {
  await page.evaluate(() => { location.hash = '#/triggers?view=webhooks'; });
  await page.getByRole('button', { name: 'New webhook' }).click();
  await page.getByLabel('Name').fill('code');
  const secret = await page.getByLabel('Secret').inputValue();
  const link = page.locator('dialog').getByText('/webhooks/code');
  await confirm('Create', link);
  const url = await link.textContent();
  const body = JSON.stringify({ ref: 'refs/heads/main' });
  const answer = await fetch(url, {
    method: 'POST', body, headers: { 'Content-Type': 'application/json', 'X-GitHub-Event': 'push', 'X-Hub-Signature-256': `sha256=${createHmac('sha256', secret).update(body).digest('hex')}` },
  });
  assert.equal(answer.status, 200, await answer.text());
  await page.keyboard.press('Escape');
  await page.evaluate(() => { location.hash = '#/events'; });
  await page.getByText('github:push').waitFor();
});
