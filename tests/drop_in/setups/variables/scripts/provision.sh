set -e
rabbitmqctl await_startup
rabbitmqctl start_app
rabbitmqctl add_vhost billing
rabbitmqctl add_user clerk ledger
rabbitmqctl set_permissions -p billing clerk '.*' '.*' '.*'
rabbitmqctl import_definitions /scripts/billing.json
