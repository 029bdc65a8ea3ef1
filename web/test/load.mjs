// Measures the dashboard of a large cluster: 10,000 workers and 100,000 unfinished runs. The page is served by a follower, and the
// leader is killed after half of the time.
//
//   node web/test/load.mjs bin/limpet [SECONDS]      WORKERS=10000 RUNS=100000 for other sizes
//
// The script prints the time until each screen appears, the data rate of the event stream, and the memory that the browser tab uses.
// It fails if one of them exceeds its limit.
import { writeFile } from 'node:fs/promises';
import { launchChromium, shown } from './chromium.mjs';
import { sleep, startCluster, until } from './cluster.mjs';

const SECONDS = process.argv[3] ?? 180;
const { WORKERS = 10_000, RUNS = 100_000, PICTURES, REPORT } = process.env;
const limits = { paintMs: 2000, bytesPerSecond: 100_000, growthBytes: 10_000_000 };
const screens = ['', 'runs', 'workers', 'pins', 'queue', 'events'];

const cluster = await startCluster(process.argv[2] ?? 'bin/limpet');
const status = () => cluster.ask('cluster', 'status');
let browser;
try {
  // These runs wait for workers that no longer exist, so they remain when the benchmark has ended.
  await cluster.run('bench', 'backlog', ...cluster.target, '--workers', '1', '--outstanding', '1', '--parked', String(RUNS), '--warmup', '0s', '--duration', '1s');
  // The other workers execute only a few runs, so that the dashboard has changes to show, and most processor time remains for the browser.
  const load = cluster.start('bench', 'latency', ...cluster.target, '--workers', String(WORKERS), '--rate', '20', '--duration', `${Number(SECONDS) + 3600}s`);
  const full = await until('the load', 20, async () => {
    if (load.exitCode !== null) throw new Error(`the load has ended: ${load.said}`);
    const workers = await cluster.ask('worker', 'list', '--lease', 'live', '--limit', String(WORKERS));
    const s = await status();
    return Number(s.live_runs) >= Number(RUNS) && workers.length >= Number(WORKERS) && s;
  });
  console.log(`${WORKERS} workers, ${full.live_runs} live runs, ${full.leader} leads`);

  const follower = cluster.nodes.find((n) => n.name !== full.leader);
  browser = await launchChromium();
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, reducedMotion: 'reduce' });
  await cluster.logIn(context, follower);

  const patience = 300_000; // milliseconds; long enough to measure slow screens too
  const paints = {};
  for (const screen of screens) {
    const page = await context.newPage();
    const watched = await context.newCDPSession(page);
    await watched.send('Performance.enable', { timeDomain: 'threadTicks' });
    await page.goto(`${follower.http}/ui/#/${screen}`, { timeout: patience });
    await shown(page, { timeout: patience, polling: 100 });
    paints[screen || 'overview'] = await page.evaluate(async () => {
      const all = performance.now();
      const first = performance.getEntriesByName('first-contentful-paint')[0]?.startTime ?? all;
      return { first: Math.round(first), all: Math.round(all) };
    });
    // Processor time can be compared between measurements even if the machine is busy with other work.
    const { metrics } = await watched.send('Performance.getMetrics');
    const p = paints[screen || 'overview'];
    p.processor = Math.round(metrics.find((m) => m.name === 'TaskDuration').value * 1000);
    console.log(`${(screen || 'overview').padEnd(12)}first paint ${p.first} ms, complete ${p.all} ms, processor time ${p.processor} ms`);
    if (PICTURES) await page.screenshot({ path: `${PICTURES}/${screen || 'overview'}-large.png` });
    await page.close();
  }

  // Use a single tab for the rest of the time, and switch between the screens, as a user does.
  const page = await context.newPage();
  const devtools = await context.newCDPSession(page);
  await devtools.send('Network.enable');
  const streams = new Set();
  let bytes = 0;
  devtools.on('Network.requestWillBeSent', (e) => e.request.url.includes('/ui/watch') && streams.add(e.requestId));
  devtools.on('Network.dataReceived', (e) => { if (streams.has(e.requestId)) bytes += e.dataLength; });
  const kept = async () => {
    await devtools.send('HeapProfiler.collectGarbage');
    return (await devtools.send('Runtime.getHeapUsage')).usedSize;
  };
  await page.goto(`${follower.http}/ui/`, { timeout: patience });
  await shown(page, { timeout: patience, polling: 100 });
  const rounds = [];
  const round = 5000 * screens.length;
  let killed = '';
  let back = 0;
  for (const began = Date.now(); Date.now() - began < SECONDS * 1000;) {
    if (!killed && Date.now() - began > SECONDS * 500) {
      killed = (await status()).leader;
      const at = Date.now();
      await cluster.lab('kill', killed);
      await page.waitForFunction((old) => { // the header shows another leader
        const name = /leader (node-\d)/.exec(document.querySelector('header')?.textContent ?? '')?.[1];
        return name && name !== old;
      }, killed, { timeout: patience, polling: 100 });
      back = Date.now() - at;
      await cluster.lab('restart', killed);
    }
    const from = { bytes, at: Date.now() };
    for (const screen of screens) {
      await page.evaluate((h) => { location.hash = h; }, `#/${screen}`);
      await sleep(round / screens.length);
    }
    const r = { bytesPerSecond: Math.round((bytes - from.bytes) * 1000 / (Date.now() - from.at)), keptBytes: await kept() };
    rounds.push(r);
    console.log(`round ${rounds.length}: ${(r.bytesPerSecond / 1000).toFixed(1)} kB/s of events, the tab uses ${(r.keptBytes / 1e6).toFixed(1)} MB`);
  }
  await shown(page, { timeout: patience, polling: 100 });

  const most = Math.max(...rounds.map((r) => r.bytesPerSecond));
  const growth = rounds.at(-1).keptBytes - rounds[0].keptBytes;
  const slowest = Math.max(...Object.values(paints).map((p) => p.first));
  const report = { workers: Number(WORKERS), liveRuns: Number(full.live_runs), seconds: Number(SECONDS), paints, rounds, killed, newLeaderShownMs: back };
  console.log(`${killed} was killed; the dashboard showed the new leader after ${back} ms`);
  if (REPORT) await writeFile(REPORT, `${JSON.stringify(report, null, 2)}\n`);
  const over = [
    slowest > limits.paintMs && `the first paint took ${slowest} ms, more than ${limits.paintMs}`,
    most > limits.bytesPerSecond && `the stream took ${most} bytes a second, more than ${limits.bytesPerSecond}`,
    growth > limits.growthBytes && `the tab grew by ${growth} bytes, more than ${limits.growthBytes}`,
  ].filter(Boolean);
  for (const text of over) console.error(text);
  process.exitCode = over.length ? 1 : 0;
} finally {
  await browser?.close();
  await cluster.stop();
}
