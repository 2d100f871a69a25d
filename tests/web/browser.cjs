// Runs one scenario in headless Chromium: `node browser.cjs SCENARIO FACTS`. tests/e2e/admin/web_ui.rs starts
// the cluster, and describes it in FACTS as JSON. Screenshots are saved in $KINGBUS_SCREENSHOTS, if set.

const assert = require('node:assert/strict');
const path = require('node:path');
const { chromium, errors } = require('playwright-core');

const scenarios = { ...require('./scenarios.cjs'), ...require('./overview.cjs') };

const DESKTOP = { width: 1360, height: 860 };
const PHONE = { width: 375, height: 740 };

/** The exit code that tells the harness about a timeout. */
const TIMED_OUT = 75;

/** The web UI, as an operator uses it. */
class Console {
  constructor(page) {
    this.page = page;
  }

  async signIn(token, user = '') {
    await this.page.getByLabel('Token').fill(token);
    await this.page.getByLabel('Your name').fill(user);
    await this.page.keyboard.press('Enter');
  }

  /** Opens a page with the keyboard. */
  async open(title) {
    await this.page.getByRole('navigation').getByRole('link', { name: title }).press('Enter');
    await this.page.getByRole('heading', { level: 1, name: title }).waitFor();
  }

  region(name) {
    return this.page.getByRole('region', { name, exact: true });
  }

  row(text) {
    return this.page.getByRole('row').filter({ hasText: text });
  }

  card(name) {
    return this.page.getByRole('article', { name });
  }

  get dialog() {
    return this.page.getByRole('dialog');
  }

  /** Waits until one of the elements contains all of the texts. */
  async sees(elements, ...texts) {
    await texts.reduce((all, hasText) => all.filter({ hasText }), elements).first().waitFor();
  }

  /** Waits until one of the overview's answers has a tone and contains all of the texts. */
  async answers(title, tone, ...texts) {
    await this.sees(this.region(title).and(this.page.locator(`.is-${tone}`)), ...texts);
  }

  /** Confirms the open dialog, waits for its result, and closes it. */
  async confirm(verb, result) {
    await this.dialog.getByRole('button', { name: verb, exact: true }).press('Enter');
    await this.sees(this.dialog, result);
    await this.page.keyboard.press('Escape');
    await this.dialog.waitFor({ state: 'detached' });
  }

  /** Checks that the page fits a desktop and a phone, and takes screenshots of both. */
  async look(name) {
    for (const [suffix, size] of [['-phone', PHONE], ['', DESKTOP]]) {
      await this.page.setViewportSize(size);
      await this.page.waitForFunction(() => {
        const { scrollWidth, clientWidth } = document.documentElement;
        return scrollWidth <= clientWidth;
      });
      await this.screenshot(name + suffix);
    }
  }

  async screenshot(name) {
    const directory = process.env.KINGBUS_SCREENSHOTS;
    if (directory) await this.page.screenshot({ path: path.join(directory, `${name}.png`), fullPage: true });
  }
}

async function main(scenario, facts) {
  const browser = await chromium.launch({ executablePath: facts.browser });
  const page = await browser.newPage({ viewport: DESKTOP });
  const origin = `http://127.0.0.1:${facts.port}/`;
  const problems = [];
  page.setDefaultTimeout(facts.timeoutMs);
  page.on('pageerror', (error) => problems.push(error.stack));
  page.on('request', (request) => request.url().startsWith(origin) || problems.push(request.url()));
  // Violations of the Content-Security-Policy are reported here. Scenarios cause failed requests.
  page.on('console', (line) => {
    if (line.type() === 'error' && !line.text().startsWith('Failed to load')) problems.push(line.text());
  });
  try {
    await page.goto(origin);
    await scenarios[scenario](new Console(page), facts);
    assert.deepEqual(problems, []);
  } catch (error) {
    await new Console(page).screenshot('failure');
    console.error(problems, await page.locator('body').innerText());
    if (!(error instanceof errors.TimeoutError) || problems.length > 0) throw error;
    console.error(error);
    process.exitCode = TIMED_OUT;
  } finally {
    await browser.close();
  }
}

main(process.argv[2], JSON.parse(process.argv[3]));
