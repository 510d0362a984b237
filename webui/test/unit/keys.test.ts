// Text as keystrokes, and input that waits for a connection.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { pause } from '../../src/api/streams';
import { KeyQueue } from '../../src/console/key-queue';
import { combination, difference, LAYOUTS, type LayoutName, type Stroke, typing } from '../../src/console/keystrokes';

const pressed = (strokes: Stroke[]) => strokes.flatMap(({ down, code }) => (down ? code : [])).join('+');

test('each layout has its own keys for all of ASCII, and releases them', () => {
  const ascii = String.fromCharCode(...Array.from({ length: 95 }, (_, index) => 32 + index));
  for (const name of Object.keys(LAYOUTS) as LayoutName[]) {
    const characters = typing(ascii, name);
    assert.equal(new Set(characters.map(pressed)).size, 95, name);
    for (const strokes of characters) assert.equal(strokes.filter(({ down }) => down).length * 2, strokes.length);
  }
});

test('a character has the position of its layout', () => {
  assert.deepEqual(typing('z@^\r\n', 'German').map(pressed), ['KeyY', 'AltRight+KeyQ', 'Backquote+Space', 'Enter']);
  assert.deepEqual(typing('@\\', 'UK').map(pressed), ['ShiftLeft+Quote', 'IntlBackslash']);
  assert.equal(pressed(combination('Ctrl+Alt+Del')), 'ControlLeft+AltLeft+Delete');
  assert.throws(() => typing('rm\u00a0x', 'US'), /U\+00A0/);
  assert.deepEqual(difference('  helo', '  hello'), { erased: 1, added: 'lo' });
});

test('input waits for the connection in its order, but not for ever', async () => {
  const sent: string[] = [];
  let dropped = false;
  const queue = new KeyQueue<string>((state) => {
    dropped = state.dropped;
  }, 20);
  queue.push(['old']);
  await pause(40);
  assert.ok(dropped);
  queue.push(['slow'], () => 5);
  queue.push(['fast']);
  queue.connect((input) => sent.push(input));
  assert.deepEqual(sent, ['slow']);
  await pause(40);
  assert.deepEqual(sent, ['slow', 'fast']);
});
