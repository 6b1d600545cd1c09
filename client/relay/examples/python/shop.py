"""Places orders through the outbox, and packs each of them once.

Usage: shop.py place ID CUSTOMER | shop.py pack
DATABASE is a PostgreSQL URL, and BROKER an AMQP URI.
"""

import hashlib
import json
import os
import sys
import time

import pika
import psycopg


def place(database: psycopg.Connection, order: str, customer: str) -> None:
    """Stores an order and its message: both or neither."""
    properties = {"message_id": order, "timestamp": int(time.time()), "content_type": "application/json"}
    with database.transaction():
        database.execute("insert into orders (id) values (%s)", [order])
        database.execute(
            "insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt)"
            " values ('shop', '', 'orders', %s, %s, %s, 0)",
            [customer, json.dumps(properties), json.dumps({"id": order}).encode()],
        )


def pack(database: psycopg.Connection) -> None:
    """Consumes until an error ends the process. The broker then delivers the open message again."""
    channel = pika.BlockingConnection(pika.URLParameters(os.environ["BROKER"])).channel()
    channel.basic_qos(prefetch_count=100)
    for delivery, properties, body in channel.consume("orders"):
        with database.transaction():
            recorded = database.execute(
                "insert into warren_inbox (consumer, message_id, fingerprint, received)"
                " values ('packing', nullif(%s, ''), %s, %s) on conflict do nothing",
                [properties.message_id, hashlib.sha256(body).digest(), int(time.time() * 1000)],
            )
            # A duplicate inserts no row.
            if recorded.rowcount == 1:
                database.execute("insert into packed (id) values (%s)", [json.loads(body)["id"]])
        channel.basic_ack(delivery.delivery_tag)


if __name__ == "__main__":
    with psycopg.connect(os.environ["DATABASE"], autocommit=True) as connection:
        match sys.argv[1:]:
            case ["place", order, customer]:
                place(connection, order, customer)
            case ["pack"]:
                pack(connection)
            case _:
                sys.exit(__doc__)
