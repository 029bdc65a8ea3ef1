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
  window.setByServer = (cookie) => read(`/header?${new URLSearchParams({ 'Set-Cookie': cookie })}`);
  window.sentCookies = async () => (await read('/cookies')).split('; ').filter(Boolean).sort();
  window.submit = (method, action) => {
    const frame = add('iframe', { name: `frame-${Math.random()}` });
    add('form', { method, action, target: frame.name }).submit();
    return settled(frame);
  };
}

/** Runs in a page, and causes each kind of request for another origin. It returns the answers that a page could read. */
async function tryEachRequest(other) {
  await Promise.all([
    read(`${other}/attempt-no-cors`, { mode: 'no-cors', method: 'POST' }), embed('img', `${other}/attempt-image`), embed('iframe', `${other}/attempt-iframe`),
    submit('POST', `${other}/attempt-post`), submit('GET', `${other}/attempt-get`), embed('iframe', `${other}/.limpet/enter?to=/attempt-entry`),
    embed('img', `/redirect?to=${other}/attempt-redirect`), read(`${other}/attempt-no-referrer`, { mode: 'no-cors', method: 'POST', referrerPolicy: 'no-referrer' }),
  ]);
  return Promise.all([read(`${other}/attempt-fetch`), firstMessage(`${other}/attempt-socket`)]);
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
    /** Adds a frame with a key's page to the application's page, and returns the frame. */
    const openFrame = async (app, key, path) => {
      await app.evaluate((src) => embed('iframe', src), await createUrl(key, path));
      const frame = app.mainFrame().childFrames().at(-1);
      await expectSite(frame, key);
      return frame;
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

    for (const place of ['tab', 'frame']) {
      const openPlace = async (key) => (place === 'tab' ? openSite(key) : openFrame(await openApp(), key, '/unframed'));

      test(`a server's login, redirect and cookies work in a ${place}`, async () => {
        const key = `login-${place}`;
        const page = await openPlace(key);
        await page.evaluate(() => document.body.appendChild(Object.assign(document.createElement('form'), { method: 'POST', action: '/login' })).submit());
        await page.waitForURL(`${originOf(page)}/home`);
        const { headers } = (await cluster.requestsOf(key)).find((request) => request.url === '/login');
        assert.deepEqual([headers.origin, headers.referer], [`http://${headers.host}`, `${headers['x-forwarded-proto']}://${headers['x-forwarded-host']}${place === 'tab' ? '/' : '/unframed'}`]);

        const cookies = ['csrf=1', 'local=1; Domain=127.0.0.1', '__Host-a=1; Secure; Path=/', '__Secure-a=1; Secure; SameSite=None'];
        await page.evaluate((all) => Promise.all(all.map(setByServer)), cookies);
        const readable = ['__Host-a=1', '__Secure-a=1', 'csrf=1', 'local=1'];
        assert.deepEqual(await page.evaluate(() => sentCookies()), [...readable, 'login=ada']);
        assert.deepEqual(await page.evaluate(() => document.cookie.split('; ').sort()), readable);
        await page.evaluate(() => firstMessage('/socket'));
        assert.match((await cluster.requestsOf(key)).at(-1).headers.cookie, /login=ada/);
        const other = await (place === 'tab' ? openFrame(await openApp(), key) : openSite(key));
        assert.deepEqual(await other.evaluate(() => sentCookies()), [], 'the tab and the frame share cookies');

        await page.evaluate((all) => Promise.all(all.map((cookie) => setByServer(`${cookie}; Max-Age=0`))), [...cookies, 'login=']);
        assert.deepEqual(await page.evaluate(() => sentCookies()), []);
      });

      test(`a script replaces a server's cookie in a ${place}`, async () => {
        const page = await openPlace(`script-${place}`);
        const attributes = place === 'tab' ? '' : '; Secure; SameSite=None; Partitioned';
        await page.evaluate(async (more) => {
          await setByServer('theme=light');
          document.cookie = `theme=dark${more}`;
          document.cookie = 'plain=1';
        }, attributes);
        assert.deepEqual(await page.evaluate(() => sentCookies()), place === 'tab' ? ['plain=1', 'theme=dark'] : ['theme=dark']);
      });

      test(`a server can't set a cookie for other keys in a ${place}`, async () => {
        const [page, other] = [await openPlace('hostile'), await openPlace('victim')];
        await page.evaluate(() => setByServer(`planted=1; Domain=${location.hostname.replace(/^\w+\./, '')}`));
        assert.deepEqual([await page.evaluate(() => sentCookies()), await other.evaluate(() => sentCookies())], [['planted=1'], []]);
        await page.evaluate(() => setByServer('planted=; Max-Age=0'));
      });
    }

    test("neither the application nor a frame beside it can use a frame's login", async () => {
      const app = await openApp();
      const [target, beside] = [await openFrame(app, 'framed'), await openFrame(app, 'hostile')];
      await target.evaluate(() => read('/login', { method: 'POST' }));
      assert.deepEqual(await target.evaluate(() => sentCookies()), ['login=ada']);
      for (const page of [app, beside]) assert.deepEqual(await page.evaluate(tryEachRequest, originOf(target)), ['failed', 'failed']);
      await app.evaluate((url) => new Promise((done) => Object.assign(document.querySelector('iframe'), { onload: () => done(), src: url })), `${originOf(target)}/attempt-navigate`);
      assert.deepEqual(await attemptsAt('framed'), []);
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
      assert.deepEqual(await hostile.evaluate(tryEachRequest, originOf(victim)), ['failed', 'failed']);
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
