name: federated
description: a coordinator averages the models that three edges have trained
data: /part.json
endpoint: { entity: coordinator, port: 8080 }
tasks:
  - name: coordinator
    command: node program/coordinator.mjs
    files: program
    dataPart: coordinator.json
    requirements: { labels: { type: strong } }
    env:
      EDGES: ${edge.addresses:8080}
    healthCheck: { http: 8080/ready, interval: 2s, startPeriod: 5m }
    backup: off
  - name: edge
    command: node program/edge.mjs
    files: program
    replicas: 3
    dataPart: edge-$TASKORG_SLOT.json
    backup: off
---
name: gossip
description: three edges exchange their models directly
data: /part.json
endpoint: { port: 8080 }
tasks:
  - name: edge
    command: node program/gossip.mjs
    files: program
    replicas: 3
    dataPart: edge-$TASKORG_SLOT.json
    env:
      EDGES: ${edge.addresses}
    healthCheck: { http: 8080/ready, interval: 2s, startPeriod: 5m }
    backup: off
