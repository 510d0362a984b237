// Takes the place of a server that has booted from the network: it reports its hardware by gRPC, and installs nothing.
import { once } from 'node:events';
import { connect } from 'node:http2';

const varint = (value: number): number[] =>
  value < 128 ? [value] : [128 + (value % 128), ...varint(Math.floor(value / 128))];

/** A protobuf message from its fields by number. */
const message = (fields: Record<number, number | string | Buffer>) =>
  Buffer.from(
    Object.entries(fields).flatMap(([key, value]) =>
      typeof value === 'number'
        ? [Number(key) * 8, ...varint(value)]
        : [Number(key) * 8 + 2, ...varint(value.length), ...Buffer.from(value)],
    ),
  );

export async function askToJoin(leader: string, ca: string) {
  const disk = message({ 1: 'sda', 2: 2 ** 35 });
  const address = leader.replace(/\d+:\d+$/, '50');
  const hardware = message({ 4: '52:54:00:00:00:50', 5: address, 6: 8, 7: 16_384, 8: disk });
  const body = message({ 1: 'ab'.repeat(32), 2: hardware, 3: 1 });
  const session = connect(`https://${leader}`, { ca });
  try {
    await once(session, 'connect');
    const request = session.request({
      ':method': 'POST',
      ':path': '/pvc.internal.v1.InstallService/AskForOrder',
      'content-type': 'application/grpc',
    });
    request.end(Buffer.from([0, 0, 0, 0, body.length, ...body]));
    const [headers] = await once(request.resume(), 'response');
    if (headers['grpc-message']) throw new Error(decodeURIComponent(headers['grpc-message']));
  } finally {
    session.close();
  }
}
