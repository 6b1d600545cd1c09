# Three nodes without peer discovery. Two of them run a script at every start, which joins the first.
x-node: &node
  image: rabbitmq:management
  environment:
    RABBITMQ_ERLANG_COOKIE: HWQZNKTRBXMVDLPFYCGJSAUEIOKWRNTZQXBD
  healthcheck:
    test: rabbitmq-diagnostics -q check_running

services:
  rabbit-1:
    <<: *node
    hostname: rabbit-1
    volumes: ["data-1:/var/lib/rabbitmq"]
  rabbit-2:
    <<: *node
    hostname: rabbit-2
    entrypoint: sh /scripts/join-then-restart.sh
    volumes: ["./scripts:/scripts:ro", "data-2:/var/lib/rabbitmq"]
    depends_on:
      rabbit-1: {condition: service_started}
  rabbit-3:
    <<: *node
    hostname: rabbit-3
    entrypoint: sh /scripts/reset-and-join.sh
    volumes: ["./scripts:/scripts:ro", "data-3:/var/lib/rabbitmq"]
    depends_on:
      rabbit-1: {condition: service_started}

volumes:
  data-1:
  data-2:
  data-3:
