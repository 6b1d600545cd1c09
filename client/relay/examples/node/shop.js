// Places orders through the outbox, and packs each of them once.
//
// Usage: node shop.js place ID CUSTOMER | node shop.js pack
// DATABASE is a PostgreSQL URL, and BROKER an AMQP URI.

import { createHash } from "node:crypto";
import amqp from "amqplib";
import pg from "pg";

const pool = new pg.Pool({ connectionString: process.env.DATABASE });

/** @param {(database: pg.PoolClient) => Promise<void>} work */
async function inTransaction(work) {
  const database = await pool.connect();
  try {
    await database.query("begin");
    await work(database);
    await database.query("commit");
    database.release();
  } catch (error) {
    // Closing the connection rolls the transaction back.
    database.release(true);
    throw error;
  }
}

/**
 * Stores an order and its message: both or neither.
 * @param {string} id
 * @param {string} customer
 */
async function place(id, customer) {
  const properties = { message_id: id, timestamp: Math.floor(Date.now() / 1000), content_type: "application/json" };
  await inTransaction(async (database) => {
    await database.query("insert into orders (id) values ($1)", [id]);
    await database.query(
      `insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt)
       values ('shop', '', 'orders', $1, $2, $3, 0)`,
      [customer, JSON.stringify(properties), Buffer.from(JSON.stringify({ id }))],
    );
  });
}

/** Consumes until an error ends the process. The broker then delivers the open messages again. */
async function pack() {
  const connection = await amqp.connect(process.env.BROKER);
  connection.on("close", () => process.exit(1));
  const channel = await connection.createChannel();
  await channel.prefetch(10);
  await channel.consume("orders", async (message) => {
    if (!message) throw new Error("the broker has cancelled the consumer");
    await inTransaction(async (database) => {
      const recorded = await database.query(
        `insert into warren_inbox (consumer, message_id, fingerprint, received)
         values ('packing', nullif($1, ''), $2, $3) on conflict do nothing`,
        [message.properties.messageId, createHash("sha256").update(message.content).digest(), Date.now()],
      );
      // A duplicate inserts no row.
      if (recorded.rowCount === 1) {
        await database.query("insert into packed (id) values ($1)", [JSON.parse(message.content.toString()).id]);
      }
    });
    channel.ack(message);
  });
}

const [command, ...values] = process.argv.slice(2);
if (command === "place" && values.length === 2) {
  await place(values[0], values[1]);
  await pool.end();
} else if (command === "pack") {
  await pack();
} else {
  throw new Error("usage: node shop.js place ID CUSTOMER | node shop.js pack");
}
