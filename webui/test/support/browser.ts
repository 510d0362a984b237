// Drives Chromium, and checks what must hold on every page.

import assert from 'node:assert/strict';
import type { TestContext } from 'node:test';
import axe from 'axe-core';
import type { Browser, Page } from 'playwright-core';
import { OBJECT_TABS, SECTION_TABS, tabsAt } from '../../src/frame/tabs';
import { launch } from './chromium';
import { eventually, PATIENCE, startCluster } from './cluster';

export const DESKTOP = { width: 1440, height: 940 };
export const PHONE = { width: 390, height: 844 };

const below = (base: string, tabs = SECTION_TABS[base] ?? {}) => tabsAt(base, tabs).map((tab) => tab.path);

/** The tabs are those that the search knows. */
export const allPages = (node: string) => [
  '/',
  '/vms',
  ...below('/vms/web1', OBJECT_TABS.vms),
  '/nodes',
  ...below(`/nodes/${node}`, OBJECT_TABS.nodes),
  '/networks',
  ...below('/networks/1001', OBJECT_TABS.networks),
  ...below('/storage'),
  '/volumes/web1-root',
  ...below('/backups'),
  '/images',
  '/rules',
  '/tasks',
  ...below('/reports'),
  ...below('/cluster'),
];

/** A directory for screenshots. Without it, none are taken. */
const PICTURES = process.env.PVC_TEST_PICTURES;

export class Tab {
  /** Uncaught errors and violations of the content security policy. */
  private problems: string[] = [];

  private constructor(readonly page: Page) {}

  static async open(context: Pick<TestContext, 'after'>, browser: Browser): Promise<Tab> {
    context.after(() => browser.close());
    const page = await (await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true })).newPage();
    const tab = new Tab(page);
    page.context().setDefaultTimeout(PATIENCE);
    page.on('pageerror', (error) => tab.problems.push(String(error.stack)));
    await page.exposeFunction('reportViolation', (text: string) => tab.problems.push(text));
    await page.addInitScript(
      "addEventListener('securitypolicyviolation', (e) => reportViolation(e.violatedDirective + ' in ' + e.sourceFile))",
    );
    return tab;
  }

  async load(url: string) {
    await this.page.goto('about:blank');
    await this.page.goto(url);
    await this.page.locator('main').waitFor({ state: 'attached' });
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
    const inMenu = this.page.locator('.menu').getByRole('button', { name, exact: true });
    await ((await inMenu.count()) ? inMenu : this.button(name)).press('Enter');
  }

  /** Closes the dialog. Escape would keep its input for the next time. */
  async dismiss() {
    const button = this.page.locator('dialog .dismiss');
    if (await button.count()) await button.press('Enter');
    else await this.page.keyboard.press('Escape');
  }

  async picture(name: string) {
    const size = this.page.viewportSize();
    if (!PICTURES || !size) return;
    for (const one of [PHONE, size]) {
      await this.page.setViewportSize(one);
      await this.page.screenshot({ path: `${PICTURES}/${name}-${one.width}.png` });
    }
  }

  async fill(byLabel: Record<string, string>) {
    for (const [label, value] of Object.entries(byLabel)) {
      const field = this.page.locator('form').getByLabel(label, { exact: true });
      const type = await field.evaluate((element: HTMLInputElement) => element.type);
      if (type === 'select-one') await field.selectOption(value);
      else if (type === 'checkbox') await field.setChecked(Boolean(value));
      else if (type === 'file') await field.setInputFiles(value.split('\n'));
      else await field.fill(value);
    }
  }

  /** Submits the dialog, which must close without an error. */
  async submit(byLabel: Record<string, string> = {}) {
    await this.fill(byLabel);
    await this.page.locator('dialog [type=submit][aria-disabled=false]').press('Enter');
    await this.page.waitForFunction(() => !document.querySelector('dialog [role=status]')?.textContent);
    assert.deepEqual(await this.page.locator('dialog').allInnerTexts(), []);
    await this.page.locator('.transfer').waitFor({ state: 'detached' });
    assert.deepEqual(await this.page.locator('.ended[role=alert]').allInnerTexts(), []);
  }

  /** Presses buttons one after the other, then fills and submits the dialog. Types the name that it asks for. */
  async act(buttons: string[], byLabel: Record<string, string> = {}) {
    await this.begin(buttons, byLabel);
    await this.submit();
  }

  /** Like `act`, for a result, a refusal or a transfer that fails. Returns their texts, and closes it. */
  async answer(buttons: string[], byLabel: Record<string, string> = {}): Promise<string[]> {
    await this.begin(buttons, byLabel);
    await this.page.locator('dialog [type=submit][aria-disabled=false]').press('Enter');
    const answer = this.page.locator('dialog [role=alert], dialog .field > .command, .ended[role=alert]');
    await answer.first().waitFor();
    const texts = await answer.allInnerTexts();
    await this.check();
    if (await this.page.locator('dialog').count()) await this.dismiss();
    else await this.page.locator('.ended[role=alert] button').click();
    return texts;
  }

  async begin(buttons: string[], byLabel: Record<string, string>) {
    for (const name of buttons) await this.press(name);
    const [asked, name = ''] = /Type "(.*)" to confirm/.exec(await this.page.innerText('dialog')) ?? [];
    await this.fill(asked ? { ...byLabel, [asked]: name } : byLabel);
  }

  /** A page that is changing may look wrong for a moment. Markup and errors must never happen. */
  async check() {
    const url = this.page.url();
    await eventually(async () => {
      const { markup, ...layout } = await this.page.evaluate(() => ({
        headings: [...document.querySelectorAll('h1')].filter((heading) => heading.textContent !== 'Not found').length,
        overflows: document.documentElement.scrollWidth > innerWidth,
        markup: Boolean(document.getElementById('markup')),
      }));
      if (markup) this.problems.push("A user's text has become markup");
      assert.doesNotMatch(await this.page.innerText('body'), /\bundefined\b|\bNaN\b|\[object /, url);
      assert.deepEqual({ url, ...layout }, { url, headings: 1, overflows: false });
    });
    assert.deepEqual({ url, problems: this.problems }, { url, problems: [] });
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
    if (!passed) await tab.picture('failure');
    if (!passed) assert.fail(`${tab.page.url()} shows:\n${(await tab.page.innerText('body')).replace(/\s+/g, ' ')}`);
  }
}

/** A new cluster, and a tab in which an admin is signed in. */
export async function signedIn(context: TestContext, ...upOptions: string[]) {
  const cluster = await startCluster(context, ...upOptions);
  const tab = await Tab.open(context, await launch(cluster));
  await tab.load(cluster.link);
  await tab.sees('VMs running');
  return { cluster, tab, page: tab.page };
}
