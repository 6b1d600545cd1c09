# A three-node cluster on one machine, for evaluation:
#
#   make images FROM=PACKAGE
#   docker compose --file deploy/container/compose.yaml up
#
# If the image is missing, Compose compiles it, which can take an hour.
#
# Clients log in as guest. Other containers use the names node-1 to node-3 and the standard
# ports. Clients on this machine use the published ports: 5672 to 5674 for AMQP, 9092 to 9094
# for Kafka, and so on. The management page is at http://localhost:15672 (to 15674).
# compose.tls.yaml adds TLS.
#
# To run nodes on separate machines, give each node its own file with its own addresses, and
# set a password.
name: warren

x-node: &node
  image: warren
  # The service `secret` builds the image. No registry has it.
  pull_policy: never
  # Allow time for a node to hand over its queues.
  stop_grace_period: 2m
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  ulimits:
    nofile: 65536
  depends_on:
    secret: {condition: service_completed_successfully}

x-environment: &environment
  WARREN_CLUSTER__SEEDS: '["node-1:7200", "node-2:7200", "node-3:7200"]'
  WARREN_CLUSTER__SECRET_FILE: /etc/warren/secret
  WARREN_PEER__LISTEN: "[::]:7100"
  WARREN_MEMBERSHIP__LISTEN: "[::]:7200"
  WARREN_MQTT__LISTEN: "[::]:1883"
  WARREN_STOMP__LISTEN: "[::]:61613"
  WARREN_WEB_MQTT__LISTEN: "[::]:15675"
  WARREN_WEB_STOMP__LISTEN: "[::]:15674"
  WARREN_WEB_AMQP__LISTEN: "[::]:15678"
  # Without this, any site that is open in a local browser could log in as guest. Add the
  # origin of your page, or the one that your client library sends.
  WARREN_WEB_MQTT__ORIGINS: &origins '["http://localhost:8080"]'
  WARREN_WEB_STOMP__ORIGINS: *origins
  WARREN_WEB_AMQP__ORIGINS: *origins
  # Kafka and stream clients connect to each node. Containers are directed to the nodes' names,
  # and clients of the external listeners to the published ports.
  WARREN_KAFKA__LISTEN: "[::]:9092"
  WARREN_KAFKA__EXTERNAL_LISTEN: "[::]:9094"
  WARREN_KAFKA__EXTERNAL_HOST: &published 127.0.0.1
  WARREN_STREAM__LISTEN: "[::]:5552"
  WARREN_STREAM__EXTERNAL_LISTEN: "[::]:5554"
  WARREN_STREAM__EXTERNAL_HOST: *published
  # Docker proxies local clients, so their connections do not come from a loopback address.
  WARREN_USERS__LOOPBACK_ONLY: "[]"

services:
  # Generates the cluster secret on the first start.
  secret:
    <<: *node
    # Only one service may build the tag: concurrent builds of it conflict.
    build:
      context: ../..
      dockerfile: deploy/container/Dockerfile
    restart: "no"
    depends_on: {}
    entrypoint: [sh, -c, "cd /var/lib/warren && umask 077 && { test -s secret || warren secret >secret; }"]
    volumes: ["secret:/var/lib/warren"]
  node-1:
    <<: *node
    environment:
      <<: *environment
      WARREN_NODE__NAME: node-1
      WARREN_HTTP__ADVERTISE: node-1:15672
      WARREN_PEER__ADVERTISE: node-1:7100
      WARREN_MEMBERSHIP__ADVERTISE: node-1:7200
      WARREN_KAFKA__EXTERNAL_PORT: 9092
      WARREN_STREAM__EXTERNAL_PORT: 5552
    ports:
      - "127.0.0.1:5672:5672" # AMQP
      - "127.0.0.1:15672:15672" # HTTP
      - "127.0.0.1:9092:9094" # Kafka
      - "127.0.0.1:5552:5554" # streams
      - "127.0.0.1:1883:1883" # MQTT
      - "127.0.0.1:61613:61613" # STOMP
      - "127.0.0.1:15675:15675" # MQTT over WebSocket
      - "127.0.0.1:15678:15678" # AMQP 1.0 over WebSocket
      - "127.0.0.1:15681:15674" # STOMP over WebSocket
    volumes: ["node-1:/var/lib/warren", "secret:/etc/warren:ro"]
  node-2:
    <<: *node
    environment:
      <<: *environment
      WARREN_NODE__NAME: node-2
      WARREN_HTTP__ADVERTISE: node-2:15672
      WARREN_PEER__ADVERTISE: node-2:7100
      WARREN_MEMBERSHIP__ADVERTISE: node-2:7200
      WARREN_KAFKA__EXTERNAL_PORT: 9093
      WARREN_STREAM__EXTERNAL_PORT: 5553
    ports:
      - "127.0.0.1:5673:5672"
      - "127.0.0.1:15673:15672"
      - "127.0.0.1:9093:9094"
      - "127.0.0.1:5553:5554"
      - "127.0.0.1:1884:1883"
      - "127.0.0.1:61614:61613"
      - "127.0.0.1:15676:15675"
      - "127.0.0.1:15679:15678"
      - "127.0.0.1:15682:15674"
    volumes: ["node-2:/var/lib/warren", "secret:/etc/warren:ro"]
  node-3:
    <<: *node
    environment:
      <<: *environment
      WARREN_NODE__NAME: node-3
      WARREN_HTTP__ADVERTISE: node-3:15672
      WARREN_PEER__ADVERTISE: node-3:7100
      WARREN_MEMBERSHIP__ADVERTISE: node-3:7200
      WARREN_KAFKA__EXTERNAL_PORT: 9094
      WARREN_STREAM__EXTERNAL_PORT: 5554
    ports:
      - "127.0.0.1:5674:5672"
      - "127.0.0.1:15674:15672"
      - "127.0.0.1:9094:9094"
      - "127.0.0.1:5554:5554"
      - "127.0.0.1:1885:1883"
      - "127.0.0.1:61615:61613"
      - "127.0.0.1:15677:15675"
      - "127.0.0.1:15680:15678"
      - "127.0.0.1:15683:15674"
    volumes: ["node-3:/var/lib/warren", "secret:/etc/warren:ro"]

volumes:
  node-1:
  node-2:
  node-3:
  secret:
