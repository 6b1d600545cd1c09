# A load balancer per pod for Kafka and stream clients outside Kubernetes. kustomization.yaml uses it.
apiVersion: v1
kind: Service
metadata:
  name: warren-0-external
  labels: {app.kubernetes.io/name: warren}
spec:
  type: LoadBalancer
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: warren-0}
  ports:
    - {name: kafka, port: 9095}
    - {name: stream, port: 5553}
---
apiVersion: v1
kind: Service
metadata:
  name: warren-1-external
  labels: {app.kubernetes.io/name: warren}
spec:
  type: LoadBalancer
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: warren-1}
  ports:
    - {name: kafka, port: 9095}
    - {name: stream, port: 5553}
---
apiVersion: v1
kind: Service
metadata:
  name: warren-2-external
  labels: {app.kubernetes.io/name: warren}
spec:
  type: LoadBalancer
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: warren-2}
  ports:
    - {name: kafka, port: 9095}
    - {name: stream, port: 5553}
