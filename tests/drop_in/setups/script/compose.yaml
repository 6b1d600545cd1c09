# A script replaces the image's command, and creates a user while the node starts.
services:
  broker:
    image: rabbitmq:management
    hostname: broker
    user: "999:999"
    environment:
      RABBITMQ_PID_FILE: /var/lib/rabbitmq/broker.pid
    command:
      - bash
      - -c
      - |
        (
          rabbitmqctl wait --timeout 120 $$RABBITMQ_PID_FILE
          rabbitmqctl list_users | grep -q ^script || rabbitmqctl add_user script typed
          rabbitmqctl set_user_tags script administrator
          rabbitmqctl set_permissions -p / script '.*' '.*' '.*' && echo provisioned
        ) &
        exec rabbitmq-server
    volumes: ["data:/var/lib/rabbitmq"]
    read_only: true

volumes:
  data:
