# Login by client certificate. The test creates the certificates in ./tls.
services:
  broker:
    image: rabbitmq:management
    environment:
      RABBITMQ_CONFIG_FILE: /config/broker
    volumes:
      - ./config:/config:ro
      - ./config/enabled_plugins:/etc/rabbitmq/enabled_plugins:ro
      - ./tls:/tls:ro
    read_only: true
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, listeners]
