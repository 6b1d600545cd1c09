// A minimal AMQP 0-9-1 consumer, with which tests stage clients that misbehave.

import { connect } from 'node:net';

const octet = (value) => Buffer.from([value]);
const short = (value) => Buffer.from([value >> 8, value & 255]);
const long = (value) => Buffer.concat([short(value >>> 16), short(value & 65535)]);
const shortText = (text) => Buffer.concat([octet(Buffer.byteLength(text)), Buffer.from(text)]);
const sized = (...parts) => Buffer.concat([long(Buffer.concat(parts).length), ...parts]);

/**
 * Consumes from a queue as `guest`, and resolves to the socket once the broker has confirmed the subscription.
 * `handle` receives each delivery as `{ body, ack, requeue }`. Bodies must fit into one frame.
 */
export function consume(address, { name, queue, prefetch }, handle = () => {}) {
  const [host, port] = address.split(':');
  const socket = connect(Number(port), host);
  const send = (channel, classId, methodId, ...fields) =>
    socket.write(
      Buffer.concat([octet(1), short(channel), sized(short(classId), short(methodId), ...fields), octet(0xce)]),
    );
  const properties = sized(shortText('connection_name'), Buffer.from('S'), sized(Buffer.from(name)));
  const login = sized(Buffer.from('\0guest\0guest'));
  return new Promise((resolve, reject) => {
    let deliveryTag;
    const methods = {
      // connection.start, tune and open-ok
      '10.10': () => send(0, 10, 11, properties, shortText('PLAIN'), login, shortText('en_US')),
      '10.30': (fields) => {
        send(0, 10, 31, fields.subarray(0, 6), short(0));
        send(0, 10, 40, shortText('/'), shortText(''), octet(0));
      },
      10.41: () => send(1, 20, 10, shortText('')),
      // channel.open-ok and close
      20.11: () => send(1, 60, 10, long(0), short(prefetch), octet(0)),
      '20.40': (fields) => socket.destroy(new Error(fields.toString('utf8', 3, 3 + fields[2]))),
      // basic.qos-ok, consume-ok and deliver
      60.11: () => send(1, 60, 20, short(0), shortText(queue), shortText(''), octet(0), sized()),
      60.21: () => resolve(socket),
      '60.60': (fields) => (deliveryTag = fields.subarray(1 + fields[0], 9 + fields[0])),
    };
    const deliver = (body, tag) =>
      handle({ body, ack: () => send(1, 60, 80, tag, octet(0)), requeue: () => send(1, 60, 90, tag, octet(1)) });
    let input = Buffer.alloc(0);
    socket.on('data', (data) => {
      input = Buffer.concat([input, data]);
      while (input.length >= 7 && input.length >= input.readUInt32BE(3) + 8) {
        const type = input[0];
        const payload = input.subarray(7, 7 + input.readUInt32BE(3));
        input = input.subarray(payload.length + 8);
        if (type === 1) methods[`${payload.readUInt16BE(0)}.${payload.readUInt16BE(2)}`]?.(payload.subarray(4));
        else if (type === 3) deliver(payload.toString(), deliveryTag);
      }
    });
    socket.on('error', reject).on('close', () => reject(new Error('the broker has closed the connection')));
    socket.write('AMQP\0\0\x09\x01');
  });
}
