"""Runs the scenarios in cases.py, and compares the observations with the recording of RabbitMQ 4.2.

    conformance.py [CASE...]              starts a cluster of $WARREN and compares
    conformance.py --record AMQP HTTP     records the broker with these ports on 127.0.0.1
"""

import sys

from tests.amqp10.cases import CASES
from tests.amqp10.harness import Broker
from tests.support.cluster import Cluster
from tests.support.observations import main

if __name__ == "__main__":
    sys.exit(main(__file__, CASES, Cluster, Broker.of, lambda amqp, http: Broker([amqp], http)))
