# A three-node cluster on one machine, for evaluation:
#
#   docker compose --file deploy/container/compose.yaml up --build
#
# Local clients connect to ports 5672 to 5674 as guest. The management page is at
# http://localhost:15672 (to 15674). To run nodes on separate machines, give each node its
# own file with its own addresses, and set a password.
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
  WARREN_PEER__LISTEN: 0.0.0.0:7100
  WARREN_MEMBERSHIP__LISTEN: 0.0.0.0:7200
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
    ports: ["127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes: ["node-1:/var/lib/warren", "secret:/etc/warren:ro"]
  node-2:
    <<: *node
    environment:
      <<: *environment
      WARREN_NODE__NAME: node-2
      WARREN_HTTP__ADVERTISE: node-2:15672
      WARREN_PEER__ADVERTISE: node-2:7100
      WARREN_MEMBERSHIP__ADVERTISE: node-2:7200
    ports: ["127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
    volumes: ["node-2:/var/lib/warren", "secret:/etc/warren:ro"]
  node-3:
    <<: *node
    environment:
      <<: *environment
      WARREN_NODE__NAME: node-3
      WARREN_HTTP__ADVERTISE: node-3:15672
      WARREN_PEER__ADVERTISE: node-3:7100
      WARREN_MEMBERSHIP__ADVERTISE: node-3:7200
    ports: ["127.0.0.1:5674:5672", "127.0.0.1:15674:15672"]
    volumes: ["node-3:/var/lib/warren", "secret:/etc/warren:ro"]

volumes:
  node-1:
  node-2:
  node-3:
  secret:
