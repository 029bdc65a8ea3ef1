// Helpers for the tests that open the dashboard in a browser.
import { chromium } from 'playwright-core';

/** Starts Debian's Chromium, or the program in the variable CHROMIUM, with more flags. */
export const launchChromium = (...flags) => chromium.launch({ executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium', args: ['--force-color-profile=srgb', ...flags] });

/** Waits until the screen has loaded its data. The options are those of Playwright's waitForFunction. */
export const shown = (page, options) => page.waitForFunction(() => document.querySelector('main h1') && !document.querySelector('main .loading'), null, options);

/** Returns the visible entries of the menu, separated by commas. */
export const menuOf = async (page) => (await page.locator('nav a, nav summary').filter({ visible: true }).allTextContents()).map((x) => x.trim()).join(', ');
