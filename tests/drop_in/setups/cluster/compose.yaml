# Three nodes with classic peer discovery. Each starts when the previous one is healthy.
x-node: &node
  image: rabbitmq:management
  environment:
    RABBITMQ_ERLANG_COOKIE: QFVNXKDMWZRTHBLCYJGPAUEOSIKWNDXVRTMB
  read_only: true
  healthcheck:
    test: rabbitmq-diagnostics -q check_running

services:
  rabbit-1:
    <<: *node
    hostname: rabbit-1
    volumes: ["./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro", "data-1:/var/lib/rabbitmq"]
  rabbit-2:
    <<: *node
    hostname: rabbit-2
    volumes: ["./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro", "data-2:/var/lib/rabbitmq"]
    depends_on:
      rabbit-1: {condition: service_healthy}
  rabbit-3:
    <<: *node
    hostname: rabbit-3
    volumes: ["./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro", "data-3:/var/lib/rabbitmq"]
    depends_on:
      rabbit-2: {condition: service_healthy}

volumes:
  data-1:
  data-2:
  data-3:
