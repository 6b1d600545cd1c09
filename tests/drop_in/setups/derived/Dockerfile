FROM rabbitmq:management
RUN rabbitmq-plugins enable --offline rabbitmq_shovel rabbitmq_federation rabbitmq_consistent_hash_exchange
COPY --chmod=644 20-definitions.conf /etc/rabbitmq/conf.d/
COPY --chmod=644 definitions.json /etc/rabbitmq/
