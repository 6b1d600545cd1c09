// rhea: the failover load of failover.py. With a URL instead of a port, it connects over WebSocket.
const rhea = require("rhea");

const [address, queue, count] = process.argv.slice(2);
const WINDOW = 50;
const received = new Set();
let sent = 0;
let accepted = 0;
let total = null;

const endpoint = address.startsWith("ws:")
  ? { connection_details: rhea.websocket_connect(require("ws"))(address, ["amqp"]) }
  : { host: "127.0.0.1", port: Number(address) };
const connection = rhea.connect({ ...endpoint, username: "guest", password: "guest", reconnect: false });
const sender = connection.open_sender(`/queues/${queue}`);
const receiver = connection.open_receiver({ source: `/queues/${queue}`, credit_window: WINDOW });

function send() {
  while (sender.sendable() && sent - accepted < WINDOW && sent !== total) {
    sender.send({ body: sent++, durable: true });
  }
}

function finish() {
  if (accepted === total && received.size === total) {
    // Lets the last disposition go first.
    setImmediate(() => connection.close());
  }
}

sender.on("sendable", send);
sender.on("accepted", () => {
  if (++accepted === Number(count)) console.log("kill");
  send();
  finish();
});
receiver.on("message", ({ message }) => {
  received.add(message.body);
  finish();
});
process.stdin.once("data", () => (total = sent + Number(count)));
for (const event of ["connection_close", "disconnected"]) {
  connection.on(event, () => {
    console.log(sent, accepted, received.size);
    process.exit();
  });
}
