#!/bin/bash
# Checks the Helm chart, the Kubernetes manifests and the Compose files with their own tools, and runs the rendered chart.
set -euo pipefail

PATH=$(tests/drop_in/tools.sh manifests kubernetes-helm docker-compose kubernetes-client):$PATH
validator=${XDG_CACHE_HOME:-$HOME/.cache}/warren/kubernetes-validate
if [[ ! -x $validator/bin/kubernetes-validate ]]; then
    python3 -m venv "$validator"
    "$validator/bin/pip" install --quiet --disable-pip-version-check kubernetes-validate==1.37.0
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for file in deploy/container/compose.yaml tests/drop_in/setups/*/compose.yaml; do
    docker-compose --file "$file" config --quiet
done
docker-compose --file deploy/container/compose.yaml --file deploy/container/compose.tls.yaml config --quiet

chart=deploy/helm/warren
values=tests/drop_in/chart-values.yaml
helm lint --strict "$chart" --values "$values"
helm template warren "$chart" --set image.repository=warren >"$work/default.yaml"
for replicas in 1 5 9; do
    helm template warren "$chart" --set image.repository=warren,replicas=$replicas >"$work/replicas-$replicas.yaml"
done
helm template warren "$chart" --set image.repository=warren --set-file policy=deploy/kubernetes/primary-backup.toml >"$work/primary-backup.yaml"
helm template shop "$chart" --values "$values" >"$work/custom.yaml"
helm template shop "$chart" --values "$values" --set replicas=3 >"$work/load-balancers.yaml"
helm template shop "$chart" --values "$values" --set replicas=3,external.type=NodePort,external.host=localhost >"$work/node-ports.yaml"
helm template warren "$chart" --set image.repository=warren,replicas=1 \
    --set archive.url=s3://shop/warren,archive.endpoint=http://127.0.0.1:9000,archive.region=local,archive.secretName=bucket >"$work/archive.yaml"
kubectl kustomize deploy/kubernetes >"$work/kustomized.yaml"
if helm template shop "$chart" --values "$values" --set replica=5 &>/dev/null; then
    echo "the chart accepts an unknown value" >&2
    exit 1
fi
"$validator/bin/kubernetes-validate" --strict "$work"/*.yaml deploy/kubernetes/warren.yaml tests/drop_in/setups/statefulset.yaml

RENDERED=$work tests/drop_in/in_namespaces.sh ${FILTER:+-k "$FILTER"} tests/drop_in/chart.py
