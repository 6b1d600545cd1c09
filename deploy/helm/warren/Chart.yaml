apiVersion: v2
name: warren
description: A RabbitMQ-compatible message broker cluster with mirrored queues
type: application
version: 0.6.0
kubeVersion: ">=1.25.0-0"
