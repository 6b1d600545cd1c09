"""Runs the scenarios in cases.py, and compares the observations with the recording of RabbitMQ 4.2.

    conformance.py                                   starts a cluster of $WARREN and compares
    conformance.py --record STREAM AMQP HTTP         records the broker with these ports on 127.0.0.1
"""

import sys

from tests.stream.cases import CASES
from tests.stream.harness import Broker, StreamCluster
from tests.support.observations import main

if __name__ == "__main__":
    sys.exit(main(__file__, CASES, StreamCluster, StreamCluster.broker, lambda stream, *others: Broker([stream], *others)))
