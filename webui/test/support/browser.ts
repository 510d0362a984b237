// Drives Chromium, and checks what must hold on every page.
import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import axe from 'axe-core';
import { chromium, type Page } from 'playwright-core';
import { eventually, PATIENCE } from './cluster';

export const DESKTOP = { width: 1440, height: 940 };
export const PHONE = { width: 390, height: 844 };

const below = (base: string, tabs = '') => [
  base,
  ...tabs
    .split(' ')
    .filter(Boolean)
    .map((tab) => `${base}/${tab}`),
];

export const allPages = (node: string) => [
  '/',
  '/vms',
  ...below('/vms/web1', 'usage disks nics snapshots settings events xml'),
  '/nodes',
  ...below(`/nodes/${node}`, 'usage disks events log'),
  '/networks',
  ...below('/networks/1001', 'dhcp firewall nat events'),
  ...below('/storage', 'volumes ceph'),
  '/volumes/web1-root',
  '/images',
  '/rules',
  '/tasks',
  ...below('/reports', 'capacity changes'),
  ...below('/cluster', 'users tokens certificates audit upgrade new-hosts'),
];

export class Tab {
  /** Uncaught errors and violations of the content security policy. */
  private problems: string[] = [];

  private constructor(readonly page: Page) {}

  static async open(context: Pick<TestContext, 'after'>): Promise<Tab> {
    const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--disable-gpu'] });
    context.after(() => browser.close());
    const page = await browser.newPage({ viewport: DESKTOP });
    const tab = new Tab(page);
    page.setDefaultTimeout(PATIENCE);
    // Chromium aborts new connections when another test changes the machine's network devices. Playwright does not.
    await page.route(/\/assets\//, (route) =>
      route
        .fetch({ timeout: PATIENCE })
        .then((response) => route.fulfill({ response }))
        .catch(() => undefined),
    );
    page.on('pageerror', (error) => tab.problems.push(String(error.stack)));
    await page.exposeFunction('reportViolation', (text: string) => tab.problems.push(text));
    await page.addInitScript(
      "addEventListener('securitypolicyviolation', (e) => reportViolation(e.violatedDirective + ' in ' + e.sourceFile))",
    );
    return tab;
  }

  async load(url: string) {
    await eventually(async () => {
      await this.page.goto('about:blank');
      await this.page.goto(url);
      assert.ok(await this.page.evaluate(() => Boolean(document.querySelector('main'))));
    });
  }

  /** Opens a page without loading the interface again. */
  async visit(path: string) {
    await this.page.evaluate((to) => {
      history.pushState(null, '', to);
      dispatchEvent(new PopStateEvent('popstate'));
    }, path);
  }

  async settled() {
    await this.page.waitForFunction(() => !document.querySelector('[aria-busy=true]'));
  }

  async sees(text: string | RegExp, within = 'main') {
    await this.page.locator(within).filter({ hasText: text }).first().waitFor();
  }

  button(name: string) {
    return this.page.getByRole('button', { name, exact: true }).first();
  }

  /** Presses a button with the keyboard. */
  async press(name: string) {
    await this.button(name).press('Enter');
  }

  async fill(byLabel: Record<string, string>) {
    for (const [label, value] of Object.entries(byLabel)) {
      const field = this.page.locator('form').getByLabel(label, { exact: true });
      if (await field.evaluate((element) => element.tagName === 'SELECT')) await field.selectOption(value);
      else await field.fill(value);
    }
  }

  /** Submits the dialog. A refusal can be temporary on a busy machine, so it is submitted again then. */
  async submit(byLabel: Record<string, string> = {}) {
    await this.fill(byLabel);
    await eventually(async () => {
      await this.page.locator('dialog [type=submit][aria-disabled=false]').press('Enter');
      await this.page.waitForFunction(() => !document.querySelector('dialog [role=status]')?.textContent);
      assert.deepEqual(await this.page.locator('dialog').allInnerTexts(), []);
    });
  }

  /** Repeats something after temporary errors. Each try begins without a dialog, and waits less long. */
  async retry<T>(work: () => Promise<T>): Promise<T> {
    this.page.setDefaultTimeout(PATIENCE / 4);
    return eventually(async () => {
      if (await this.page.locator('dialog').count()) await this.page.keyboard.press('Escape');
      return work();
    }).finally(() => this.page.setDefaultTimeout(PATIENCE));
  }

  async check() {
    const found = await this.page.evaluate(() => ({
      headings: [...document.querySelectorAll('h1')].filter((heading) => heading.textContent !== 'Not found').length,
      overflows: document.documentElement.scrollWidth > innerWidth,
      markup: Boolean(document.getElementById('markup')),
    }));
    const url = this.page.url();
    assert.doesNotMatch(await this.page.innerText('body'), /\bundefined\b|\bNaN\b|\[object /, url);
    assert.deepEqual(
      { url, ...found, problems: this.problems },
      { url, headings: 1, overflows: false, markup: false, problems: [] },
    );
  }

  async checkAccessibility() {
    if (!(await this.page.evaluate('Boolean(window.axe)'))) await this.page.evaluate(axe.source);
    const options = {
      runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'],
      resultTypes: ['violations'],
      preload: false,
    };
    // The page is live, and can change while axe reads it.
    await eventually(async () => {
      const violations = await this.page.evaluate<axe.Result[]>(
        `axe.run(${JSON.stringify(options)}).then((result) => result.violations)`,
      );
      assert.deepEqual(
        violations.map(({ id, nodes: [first] }) => `${this.page.url()} ${id}: ${first?.html} ${first?.failureSummary}`),
        [],
      );
    });
  }
}

/** Runs steps that build on each other. The first failure ends the test, and prints what the page showed. */
export async function runSteps(context: TestContext, tab: Tab, steps: Record<string, () => Promise<unknown>>) {
  for (const [name, step] of Object.entries(steps)) {
    let passed = false;
    await context.test(name, async () => {
      await step();
      passed = true;
    });
    if (!passed) assert.fail(`${tab.page.url()} shows:\n${await tab.page.innerText('body')}`);
  }
}
