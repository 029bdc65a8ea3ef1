// Opens the ports of two keys in Chromium. The page of the key "hostile" tries to use the port of the key "victim", the API and
// the dashboard, and to learn a ticket. Both servers record all that they receive. The path of each attempt contains "attempt".
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { launchChromium } from './chromium.mjs';
import { startBehindNginx, startDev } from './pages-cluster.mjs';

/** The beginning of a node's error in a browser. */
const refusal = "This page can't be shown";

/** Runs in each page, and defines functions that resolve when the browser has finished a request. */
function defineHelpers() {
  const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties));
  const settled = (element) => new Promise((done) => {
    element.onload = () => done('loaded');
    element.onerror = () => done('failed');
  });
  window.embed = (tag, src) => settled(add(tag, { src }));
  window.read = (url, options) => fetch(url, { credentials: 'include', ...options }).then((answer) => answer.text(), () => 'failed');
  window.firstMessage = (url) => new Promise((done) => {
    const socket = new WebSocket(url);
    socket.onmessage = (event) => done(event.data);
    socket.onclose = () => done('failed');
  });
  window.submit = (method, action) => {
    const frame = add('iframe', { name: `frame-${Math.random()}` });
    add('form', { method, action, target: frame.name }).submit();
    return settled(frame);
  };
}

/** Waits until a page or a frame shows the server of a key, and has sent its report. */
async function expectSite(frame, key) {
  await frame.locator('h1', { hasText: key }).waitFor();
  assert.equal(await frame.evaluate(() => window.reported), 200);
}

for (const [name, start] of Object.entries({ 'limpet dev': startDev, 'behind nginx with TLS': startBehindNginx })) {
  describe(name, () => {
    const cleanups = [];
    let cluster, context, appPort, victim, hostile;

    const createUrl = async (key, path = '/') => {
      const created = new URL((await cluster.post('/api/v1/urls', { class: 'site', key, port: 'web', user: 'ada' })).url);
      const url = new URL(path, created);
      url.searchParams.append('limpet-ticket', created.searchParams.get('limpet-ticket'));
      return url.href;
    };
    const createTicket = (key) => cluster.post('/api/v1/tickets', { class: 'site', key, user: 'ada', ports: ['web'] });
    const open = async (url) => {
      const page = await context.newPage();
      await page.goto(url, { waitUntil: 'commit' });
      return page;
    };
    const openSite = async (key, path) => {
      const page = await open(await createUrl(key, path));
      await expectSite(page, key);
      return page;
    };
    const openApp = async (host = '127.0.0.1') => {
      const page = await open(`http://${host}:${appPort}/`);
      await page.waitForLoadState();
      return page;
    };
    const originOf = (page) => new URL(page.url()).origin;
    const attemptsAt = async (key) => (await cluster.requestsOf(key)).map((request) => request.url).filter((url) => url.includes('attempt'));

    before(async () => {
      cluster = await start(cleanups);
      const app = createServer((_, answer) => answer.writeHead(200, { 'Content-Type': 'text/html' }).end('<!doctype html><body>app'));
      await once(app.listen(0, '127.0.0.1'), 'listening');
      cleanups.push(() => app.close());
      appPort = app.address().port;
      const browser = await launchChromium(...cluster.chromiumFlags);
      cleanups.push(() => browser.close());
      context = await browser.newContext();
      context.setDefaultTimeout(120_000);
      await context.addInitScript(defineHelpers);
      victim = await openSite('victim');
      hostile = await openSite('hostile');
    });
    after(async () => {
      for (const cleanup of cleanups.reverse()) await cleanup();
    });

    test('a page uses its own port', async () => {
      const page = await openSite('victim', '/a%2Fb/c?x=1#part');
      assert.equal(page.url(), `${originOf(victim)}/a%2Fb/c?x=1#part`);
      assert.deepEqual(await page.evaluate(() => Promise.all([read('/own', { method: 'PUT', body: 'text' }), firstMessage('/socket')])), ['victim', 'victim']);
      const own = (await cluster.requestsOf('victim')).find((request) => request.url === '/own');
      assert.deepEqual([own.body, own.headers['limpet-user']], ['text', 'ada']);
      await page.evaluate(() => submit('POST', '/own-form'));
      assert.ok((await cluster.requestsOf('victim')).some((request) => request.url === '/own-form'));
      await page.reload();
      await expectSite(page, 'victim');
      await expectSite(await open(`${originOf(victim)}/bookmark`), 'victim');
    });

    test('a page loads 200 files at once', async () => {
      const results = await victim.evaluate(() => Promise.all(Array.from({ length: 200 }, (_, i) => embed('script', `/${i}.js`))));
      assert.deepEqual(new Set(results), new Set(['loaded']));
    });

    test('an allowed origin embeds a page twice, with a WebSocket', async () => {
      const app = await openApp();
      const url = await createUrl('victim');
      await app.evaluate((src) => Promise.all([embed('iframe', src), embed('iframe', src)]), url);
      for (const frame of app.mainFrame().childFrames()) {
        await expectSite(frame, 'victim');
        assert.equal(await frame.evaluate(() => firstMessage('/socket')), 'victim');
      }
      assert.equal(app.frames().length, 3);
    });

    test("another origin can't embed a page, even with its URL", async () => {
      const app = await openApp('unlisted.localhost');
      await app.evaluate((src) => embed('iframe', src), await createUrl('victim', '/attempt-embedded'));
      assert.match(app.mainFrame().childFrames()[0].url(), /^chrome-error:/);
      assert.deepEqual(await attemptsAt('victim'), []);
    });

    test('an allowed origin reaches a port with a ticket', async () => {
      const app = await openApp();
      const answers = await app.evaluate(({ url, ticket }) => Promise.all([
        read(`${url}/api/v1/port/site/hostile/web/item`, { method: 'PATCH', credentials: 'omit', headers: { Authorization: `Bearer ${ticket}`, 'X-Own': '1' } }),
        firstMessage(`${url}/api/v1/port/site/hostile/web/socket?ticket=${ticket}`),
      ]), await createTicket('hostile'));
      assert.deepEqual(answers, ['hostile', 'hostile']);
    });

    test("a page can't use another key's port", async () => {
      const results = await hostile.evaluate(async (other) => {
        await Promise.all([
          read(`${other}/attempt-no-cors`, { mode: 'no-cors', method: 'POST' }), embed('img', `${other}/attempt-image`), embed('iframe', `${other}/attempt-iframe`),
          submit('POST', `${other}/attempt-post`), submit('GET', `${other}/attempt-get`), embed('iframe', `${other}/.limpet/enter?to=/attempt-entry`),
          embed('img', `/redirect?to=${other}/attempt-redirect`),
        ]);
        return Promise.all([read(`${other}/attempt-fetch`), firstMessage(`${other}/attempt-socket`)]);
      }, originOf(victim));
      assert.deepEqual(results, ['failed', 'failed']);
      for (const path of ['/attempt-window', '/.limpet/enter?to=/attempt-entry-window']) {
        const [popup] = await Promise.all([context.waitForEvent('page'), hostile.evaluate((url) => { window.open(url); }, originOf(victim) + path)]);
        await popup.getByText(refusal).or(popup.locator('h1')).waitFor();
      }
      assert.deepEqual(await attemptsAt('victim'), []);
    });

    test("a server can't redirect a typed address to another key's port", async () => {
      const page = await open(`${originOf(hostile)}/redirect?to=${originOf(victim)}/attempt-typed`);
      await page.getByText(refusal).or(page.locator('h1')).waitFor();
      assert.deepEqual(await attemptsAt('victim'), []);
    });

    test("a page can't read another key's files from the cache", async () => {
      assert.equal(await victim.evaluate(() => read('/fetched.js')), "self.loadedFrom = 'victim';");
      assert.equal(await victim.evaluate(() => embed('script', '/embedded.js')), 'loaded');
      const results = await hostile.evaluate((other) => Promise.all([
        read(`${other}/fetched.js`, { credentials: 'omit', cache: 'force-cache' }), embed('script', `${other}/embedded.js`),
      ]), originOf(victim));
      assert.deepEqual(results, ['failed', 'failed']);
    });

    test("a server can't replace or clear a cookie of Limpet", async () => {
      for (const header of [{ 'Set-Cookie': '__Host-limpet=x; Secure; Path=/; SameSite=None; Partitioned' }, { 'Clear-Site-Data': '"cookies"' }]) {
        await hostile.evaluate((query) => read(`/header?${new URLSearchParams(query)}`), header);
      }
      assert.deepEqual([await victim.evaluate(() => read('/')), await hostile.evaluate(() => read('/'))], ['victim', 'hostile']);
    });

    test("a page can't use the API, even with a ticket", async () => {
      // The test gives the page a valid ticket, so only the page's origin can be the reason for a refusal.
      const results = await hostile.evaluate(({ url, ticket }) => Promise.all([
        read('/api/v1/port/site/victim/web/attempt-own-host'), read('/api/v1/watch/site/victim'), read('/ui/session'),
        read(`${url}/api/v1/port/site/victim/web/attempt-api?ticket=${ticket}`, { credentials: 'omit' }),
        firstMessage(`${url}/api/v1/port/site/victim/web/attempt-api-socket?ticket=${ticket}`),
        read(`/header?X-Accel-Redirect=/attempt-proxy`),
      ]), await createTicket('victim'));
      assert.deepEqual(results, ['hostile', 'hostile', 'hostile', 'failed', 'failed', 'hostile']);
      assert.deepEqual(await attemptsAt('victim'), []);
      assert.ok(!(await attemptsAt('hostile')).includes('/attempt-proxy'), 'the proxy has obeyed a header of the server');
    });

    test("a page can't use the dashboard of a user who is logged in", async () => {
      const dashboard = await open(`${cluster.http}/ui/`);
      await dashboard.waitForLoadState();
      const statusOf = (path, options) => dashboard.evaluate(([p, o]) => fetch(p, o).then((answer) => answer.status), [path, options]);
      assert.equal(await statusOf('/ui/login', { method: 'POST', headers: { 'X-Limpet-UI': '1' }, body: JSON.stringify({ token: cluster.token }) }), 200);
      const results = await hostile.evaluate(async (http) => {
        await Promise.all([submit('POST', `${http}/ui/logout`), read(`${http}/ui/logout`, { method: 'POST', mode: 'no-cors' }), embed('iframe', `${http}/ui/`)]);
        return Promise.all([
          read(`${http}/ui/session`), read(`${http}/ui/logout`, { method: 'POST', headers: { 'X-Limpet-UI': '1' } }),
          read(`${http}/api/v1/port/site/victim/web/attempt-dashboard`), firstMessage(`${http}/api/v1/port/site/victim/web/attempt-dashboard-socket`),
        ]);
      }, cluster.http);
      assert.deepEqual(results, ['failed', 'failed', 'failed', 'failed']);
      assert.ok(!hostile.frames().some((frame) => frame.url() === `${cluster.http}/ui/`), 'the page has embedded the dashboard');
      assert.equal(await statusOf('/ui/session'), 200);
      assert.equal(await statusOf('/api/v1/port/site/victim/web/attempt-cookie'), 401);
      assert.deepEqual(await attemptsAt('victim'), []);
    });

    test("a page can't register a service worker", async () => {
      const result = await hostile.evaluate(() => navigator.serviceWorker.register('/service-worker.js').then(() => 'registered', (error) => error.message));
      assert.match(result, /403/);
      assert.ok(!(await cluster.requestsOf('hostile')).some((request) => request.url === '/service-worker.js'));
    });

    test('no request brings a server a ticket or a token', async () => {
      // The tab opens new URLs after the server has had its turn: with a history, with a cached page, and in frames.
      const page = await openSite('hostile', '/cached');
      for (const path of ['/cached', '/other']) {
        await page.goto(await createUrl('hostile', path), { waitUntil: 'commit' });
        await expectSite(page, 'hostile');
      }
      const app = await openApp();
      await app.evaluate((src) => embed('iframe', src), await createUrl('hostile', '/cached'));
      const [frame] = app.mainFrame().childFrames();
      await expectSite(frame, 'hostile');
      // An error keeps the URL with its ticket, here in a frame beside the page.
      await app.evaluate((src) => embed('iframe', src), originOf(hostile) + new URL(await createUrl('victim')).search);
      await assert.rejects(frame.evaluate(() => parent.frames[1].location.href), /SecurityError/);
      await app.evaluate((src) => embed('iframe', src), await createUrl('hostile', '/cached'));
      await expectSite(app.mainFrame().childFrames()[2], 'hostile');

      for (const key of ['hostile', 'victim']) {
        const requests = await cluster.requestsOf(key);
        assert.ok(requests.some((request) => request.url === '/report' && request.body.includes('navigation')), 'the page has reported nothing');
        // Each ticket, token and session is a JWT, and so begins with eyJ.
        assert.deepEqual(requests.filter((request) => /eyJ[\w-]+\.eyJ|__Host-limpet[\w-]*=|limpet-ticket/.test(JSON.stringify(request))), []);
      }
    });
  });
}
