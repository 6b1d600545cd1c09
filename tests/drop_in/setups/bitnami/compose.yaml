# A cluster in the style of Bitnami's image. The node that joins starts first, and its name sorts first.
services:
  joining:
    image: rabbitmq:management
    environment:
      RABBITMQ_NODE_TYPE: queue-disc
      RABBITMQ_NODE_NAME: rabbit@joining
      RABBITMQ_CLUSTER_NODE_NAME: rabbit@stats
      RABBITMQ_ERL_COOKIE: &cookie QFVNXKDMWZRTHBLCYJGPAUEOSIKWNDXVRTMB
    volumes: ["joining:/bitnami"]
  stats:
    image: rabbitmq:management
    environment:
      RABBITMQ_NODE_NAME: rabbit@stats
      RABBITMQ_ERL_COOKIE: *cookie
      RABBITMQ_USERNAME: ops
      RABBITMQ_PASSWORD: typed
    volumes: ["stats:/bitnami/rabbitmq/mnesia"]

volumes:
  joining:
  stats:
