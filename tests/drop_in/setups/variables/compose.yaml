# Environment variables and a named volume. The host name changes whenever the container is recreated.
services:
  broker:
    image: rabbitmq:management
    environment:
      RABBITMQ_DEFAULT_USER: shop
      RABBITMQ_DEFAULT_PASS: 123456
      RABBITMQ_DEFAULT_VHOST: sales
      RABBITMQ_ERLANG_COOKIE: cookie
    ports: ["5672:5672", "15672:15672"]
    volumes:
      - data:/var/lib/rabbitmq
      - ./scripts:/scripts:ro
    read_only: true
    healthcheck:
      test: rabbitmq-diagnostics -q ping
      interval: 10s

volumes:
  data:
