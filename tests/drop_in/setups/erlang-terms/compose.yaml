# The old configuration format, and a UID that the image does not know.
services:
  broker:
    image: rabbitmq:management
    hostname: old
    user: "4242:4242"
    cap_drop: [ALL]
    environment:
      - RABBITMQ_NODENAME=bunny@old
      - RABBITMQ_NODE_PORT=5690
    volumes:
      - ./rabbitmq.config:/etc/rabbitmq/rabbitmq.config:ro
      - ./definitions.json:/opt/definitions.json:ro
      - ./enabled_plugins:/etc/rabbitmq/enabled_plugins:ro
    read_only: true
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, check_port_connectivity]
