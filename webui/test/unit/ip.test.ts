// Reading IP addresses.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../src/model/ip';

test('addresses are read as numbers', () => {
  for (const text of ['', 'db', '1.2.3', '1.2.3.256', '1::2::3', '1:2:3:4::5:6:7:8', ':1', '12345::'])
    assert.equal(parseIp(text), undefined, text);
  assert.equal(parseIp('10.0.1.2')?.value, 0x0a000102n);
  assert.equal(parseIp('2001:DB8::1:0')?.value, 0x20010db8000000000000000000010000n);
});
