# Every task must report a change in the first run with a `state`, and none in the second.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: vhost
      community.rabbitmq.rabbitmq_vhost: {name: shop, tracing: true}
      when: state == "present"
    - name: user
      community.rabbitmq.rabbitmq_user:
        user: alice
        password: secret
        update_password: always
        tags: monitoring,policymaker
        permissions: [{vhost: shop, configure_priv: '^a\.', read_priv: .*, write_priv: .*}]
        topic_permissions: [{vhost: shop, exchange: amq.topic, read_priv: ^r, write_priv: ^w}]
        state: "{{ state }}"
    - name: policy
      community.rabbitmq.rabbitmq_policy:
        name: mirrored
        vhost: shop
        pattern: '^orders\.'
        apply_to: queues
        priority: "3"
        tags: {ha-mode: exactly, ha-params: 2, ha-sync-mode: automatic, max-length: 1000}
        state: "{{ state }}"
    - name: plugin
      community.rabbitmq.rabbitmq_plugin:
        names: rabbitmq_management,rabbitmq_shovel_management
        state: "{{ 'enabled' if state == 'present' else 'disabled' }}"
    - name: parameter
      community.rabbitmq.rabbitmq_parameter:
        component: federation-upstream
        name: origin
        vhost: shop
        value: ' {"uri": "amqp://127.0.0.1:1", "expires": 3600000}'
        state: "{{ state }}"
    - name: global parameter
      community.rabbitmq.rabbitmq_global_parameter: {name: region, value: '"eu"', state: "{{ state }}"}
    - name: vhost limits
      community.rabbitmq.rabbitmq_vhost_limits: {vhost: shop, max_queues: 100, state: "{{ state }}"}
    - name: maintenance
      community.rabbitmq.rabbitmq_upgrade:
        action: "{{ 'drain' if state == 'present' else 'revive' }}"
    - name: vhost removal
      community.rabbitmq.rabbitmq_vhost: {name: other, state: "{{ state }}"}
