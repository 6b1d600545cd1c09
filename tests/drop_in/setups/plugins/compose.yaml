# A community plugin, protocols that Warren lacks, and keys of RabbitMQ 4.
services:
  broker:
    image: rabbitmq:management
    volumes:
      - ./rabbitmq.conf:/etc/rabbitmq/conf.d/50-plugins.conf:ro
      - ./enabled_plugins:/etc/rabbitmq/enabled_plugins:ro
    read_only: true
    healthcheck:
      test: rabbitmq-diagnostics -q check_running
  preloaded:
    image: rabbitmq:management
    environment:
      RABBITMQ_DEFINITIONS_FILE: /definitions.json
    volumes:
      - ./definitions.json:/definitions.json:ro
    read_only: true
    healthcheck:
      test: rabbitmq-diagnostics -q check_running
