# Mounted configuration and definitions, and a mounted data directory that belongs to root.
services:
  broker:
    image: rabbitmq:management
    hostname: broker
    volumes:
      - ./rabbitmq.conf:/etc/rabbitmq/rabbitmq.conf:ro
      - ./definitions.json:/etc/rabbitmq/definitions.json:ro
      - ./data:/var/lib/rabbitmq
      - logs:/var/log/rabbitmq
    read_only: true
    healthcheck:
      test: [CMD, rabbitmqctl, status]

volumes:
  logs:
