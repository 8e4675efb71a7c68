# A task document. Only `name` and `image` (or `command`) are needed; the rest shows what can be said.
name: web
image: nginx:1
ports: ['8080:80']
replicas: 2
memory: 64m
cpus: 0.5
restart: { policy: always, backoff: 100ms, backoffCap: 30s }
healthCheck: { http: 80/, interval: 2s, timeout: 1s, retries: 3 }
constraints: [node.labels.zone!=attic]
onPartition: keep
---
# Volumes make a task exclusive (onPartition: stop): never two replicas, whatever the network does.
name: db
image: redis:7
args: [redis-server, --appendonly, 'yes']
volumes: ['db-data:/data']
# Volumes are replicated to another machine, and backed up every minute unless said otherwise.
backup: { every: 5s, copies: 2, keep: 5, before: redis-cli save }
memory: 256m
