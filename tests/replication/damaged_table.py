"""A node whose database has a damaged table starts before its peers. It must restart itself and repair the table."""

from tests.support.cluster import Cluster, eventually, in_sync

BATCH = 20


def publish(node, first):
    # With a second queue, the key ranges of the tables overlap, so a compaction has to read them.
    for queue in ("orders", "other"):
        node.declare(queue)
        node.publish("", queue, (f"{number:2000}" for number in range(first, first + BATCH)), confirm=True)


def await_in_sync(node):
    eventually("in sync", lambda: node.text("/health") and in_sync(node, "orders", 3)())


with Cluster() as cluster:
    first = cluster.nodes[0]
    # Each start writes a table, and the fourth makes RocksDB compact them.
    for batch in range(3):
        publish(first, batch * BATCH)
        first.stop()
        cluster.up()
        await_in_sync(first)
    publish(first, 3 * BATCH)
    cluster.kill_all()
    table = max((first.directory / "data/db").glob("*.sst"), key=lambda file: file.stat().st_size)
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 3)
        file.write(bytes(256))

    cluster.run(first)
    eventually("waiting for its peers", lambda: first.text("/health/ready"))
    for node in cluster.nodes[1:]:
        cluster.run(node)
    await_in_sync(first)
    assert (first.directory / "data/aside" / table.name).exists()
    with first.channel() as channel:
        numbers = [int(channel.basic_get("orders", auto_ack=True)[2]) for _ in range(4 * BATCH)]
    assert numbers == list(range(4 * BATCH)), numbers
    print(f"a damaged table was set aside, and all {len(numbers)} messages were delivered")
