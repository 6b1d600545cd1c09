# A derived image, as CI services use it, and a second container that logs in as guest.
services:
  broker:
    build: .
    read_only: true
    healthcheck:
      test: [CMD-SHELL, rabbitmqctl node_health_check]
  producer:
    image: rabbitmq:management
    command: rabbitmqadmin --host broker publish exchange=spread routing_key=any payload=routed
    restart: "no"
    depends_on:
      broker: {condition: service_healthy}
