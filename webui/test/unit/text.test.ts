// Sizes, durations and shell quoting.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { affinityText } from '../../src/text/affinity';
import { bytes, count, duration, every, exactDuration } from '../../src/text/format';
import { quote, split } from '../../src/text/shell';
import { parseSize, parseTime, showSize, showTime } from '../../src/text/units';
import { seeded } from './random';

test('sizes are read as people type them', () => {
  for (const text of ['1.5G', ' 1.5 GiB ', '1536m', '1536MB']) assert.equal(parseSize(text), 1536 * 2 ** 20);
  assert.equal(parseSize('2', 'M'), 2 ** 21);
  for (const text of ['', '20', 'G', '-1G', '1,5G', '1e3M', '2X', '99999999T'])
    assert.throws(() => parseSize(text), /expected a size/, text);
});

test('every size and time survives being shown and read', () => {
  const { below } = seeded(1);
  for (let round = 0; round < 5000; round++) {
    const [size, time] = [below(4000) * 2 ** below(41), below(5000) * 60 ** below(3)];
    assert.equal(parseSize(showSize(size)), size);
    assert.equal(parseTime(showTime(time)), time);
  }
});

test('figures get a suitable unit', () => {
  assert.deepEqual([0, 0.4, 1024, '1610612736'].map(bytes), ['0 B', '0.4 B', '1 KiB', '1.5 GiB']);
  assert.deepEqual([-1, 4.14, 600, 7200, 259_200].map(duration), ['0 s', '4.1 s', '10 min', '2 h', '3 days']);
});

test('a noun agrees with the number that is shown', () => {
  assert.deepEqual(
    [1, 1.02, 1.5].map((amount) => count(amount, 'CPU')),
    ['1 CPU', '1 CPU', '1.5 CPUs'],
  );
  assert.equal(count(2, 'entry', 'entries'), '2 entries');
});

test('the durations of settings are exact, with the same units as all others', () => {
  assert.deepEqual([0, 113, 5400, 90_000].map(exactDuration), ['0 s', '1 min 53 s', '1 h 30 min', '1 day 1 h']);
  assert.deepEqual([900, 86_400, 604_800].map(every), ['every 15 min', 'every day', 'every 7 days']);
});

test('an affinity rule reads as a sentence', () => {
  const strength = 'RULE_STRENGTH_MUST';
  assert.equal(affinityText({ strength, kind: 'RULE_KIND_NOT_ON_NODES', nodes: ['hv1'] }), 'must not run on hv1');
  assert.equal(affinityText({ strength, kind: 'RULE_KIND_APART' }), 'must run apart');
});

test('a shell reads each quoted text as exactly that text', () => {
  const { text } = seeded(2);
  const texts = Array.from({ length: 1000 }, () => text([...'q7 \'"\\$`*?~#;&()={}!\n\tü']));
  const printed = execFileSync('sh', ['-c', `printf '%s\\0' ${texts.map(quote).join(' ')}`], { encoding: 'utf8' });
  assert.deepEqual(printed.split('\0').slice(0, -1), texts);
});

test('a command is split into words as by a shell', () => {
  assert.deepEqual(split(` sh  -c 'a "b"' "c \\" \\d"e\\ f ''`), ['sh', '-c', 'a "b"', 'c " \\de f', '']);
  const words = ["it's", '$HOME', '', 'a\\b'];
  assert.deepEqual(split(words.map(quote).join(' ')), words);
  assert.throws(() => split(`echo 'a`), /not closed/);
});
