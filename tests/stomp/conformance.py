"""Runs the scenarios in cases.py, and compares the observations with the recording of RabbitMQ 4.2.

    conformance.py [CASE...]                                starts a cluster of $WARREN and compares
    conformance.py --record STOMP WEBSOCKET AMQP HTTP       records the broker with these ports on 127.0.0.1
"""

import sys

from tests.stomp.cases import CASES
from tests.stomp.harness import Broker, StompCluster
from tests.support.observations import main

if __name__ == "__main__":
    sys.exit(main(__file__, CASES, StompCluster, StompCluster.broker, lambda stomp, *others: Broker([stomp], *others)))
