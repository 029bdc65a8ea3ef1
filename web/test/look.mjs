// Takes screenshots of the dashboard of a running cluster:
//
//   node web/test/look.mjs http://127.0.0.1:8888 TOKEN-FILE FOLDER [NAME=PATH ...]
//
// Each screenshot is saved as FOLDER/NAME.png. PATH is the address of a screen, such as #/runs. In #/runs/first, "first" stands for the
// first running run in the list.
import { readFile, mkdir } from 'node:fs/promises';
import { launchChromium, shown } from './chromium.mjs';

const [url, tokenFile, out, ...screens] = process.argv.slice(2);
const token = (await readFile(tokenFile, 'utf8')).trim();
await mkdir(out, { recursive: true });
const browser = await launchChromium();
const page = await browser.newPage({ viewport: { width: Number(process.env.WIDTH ?? 1440), height: Number(process.env.HEIGHT ?? 900) }, colorScheme: process.env.THEME ?? 'light', reducedMotion: 'reduce' });
page.on('console', (m) => m.type() === 'error' && console.log('console:', m.text()));
page.on('pageerror', (e) => console.log('page:', String(e)));
await page.goto(`${url}/ui/`);
await page.getByLabel('Token').fill(token);
await page.keyboard.press('Enter');
await page.locator('main h1').waitFor();
for (const s of screens) {
  const [name, ...path] = s.split('=');
  let to = path.join('=');
  if (to.includes('/first')) {
    await page.evaluate(() => { location.hash = '#/runs?status=RUNNING'; });
    await page.locator('tbody .main a').first().waitFor();
    to = to.replace('/first', `/${(await page.locator('tbody .main a').first().getAttribute('href')).split('/').pop()}`);
  }
  await page.evaluate((p) => { location.hash = p; }, to);
  await shown(page, { timeout: 15_000 }).catch(() => console.log(name, 'is still loading'));
  await page.waitForTimeout(Number(process.env.WAIT ?? 1500));
  await page.screenshot({ path: `${out}/${name}.png` });
}
await browser.close();
